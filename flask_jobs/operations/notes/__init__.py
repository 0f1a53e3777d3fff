"""Records that supervisors and operators keep in the store. `kinds` lists every kind."""
