"""Load-balances Services, and makes their addresses and names known."""
