"""Results, steps and atomic jobs. All three keep their state in one record per job."""
