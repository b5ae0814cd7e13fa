"""Gets a request to a member and back: endpoints, channels, failover and forks."""
