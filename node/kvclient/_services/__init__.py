"""etcd's services and ours, for asyncio.  `client` puts them together."""
