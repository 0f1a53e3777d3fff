"""Records that supervisors and operators keep in the store. `notes` lists every kind."""
