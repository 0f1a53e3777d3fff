"""MySQL and MariaDB support."""
