"""Who loads a cluster: the model that `kvctl top` and the console share."""
