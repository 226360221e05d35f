"""What every process needs: errors, settings, logs, files, sockets and certificates."""
