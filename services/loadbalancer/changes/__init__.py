"""Plans and validates changes to Services, and stores each in one etcd transaction."""
