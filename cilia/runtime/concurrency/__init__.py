"""Building blocks for asyncio loops: retries, deadlines, queues, wake-ups and yielding."""
