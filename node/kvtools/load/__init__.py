"""The load on a cluster by client and prefix: the model that `kvctl top` and the console share."""
