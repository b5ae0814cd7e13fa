"""The lane for the members' ServiceAccount, Services, PodDisruptionBudget and NetworkPolicy."""
