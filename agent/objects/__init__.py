"""The application object cache: agent memory (L1), regional Redis (L2) and global Redis (L3). See docs/guides/objects.md."""
