"""What both clients build from etcd's API: locks, elections, views, registrations and updates."""
