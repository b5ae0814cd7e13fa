"""The lane that removes the accounts whose KVUsers are gone."""
