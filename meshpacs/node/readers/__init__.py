"""Who may read which study: browsing, grants for named patients, and their limits."""
