"""The rules for a cluster that has been bootstrapped and should be serving."""
