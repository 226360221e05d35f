"""What an idle cluster of three nodes costs, compared with an earlier release."""
