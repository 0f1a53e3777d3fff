"""The checks that `flask jobs check`, `work` and `serve` run. `catalog` lists them."""
