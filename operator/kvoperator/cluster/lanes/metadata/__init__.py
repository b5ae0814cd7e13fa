"""Updates the labels and annotations of the pods and volume claims that exist, without a restart."""
