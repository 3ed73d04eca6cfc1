"""What the coordinator knows about applications' replicas. Shards, scaling, rollouts and the console all judge them by it."""
