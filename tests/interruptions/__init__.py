"""Real clients of every protocol transfer files through a proxy that cuts their connection once."""
