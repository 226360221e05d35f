"""For each line "COUNT URL", posts COUNT requests concurrently, and prints a line of results."""

import sys
from concurrent.futures import ThreadPoolExecutor

import urllib3

POOL = urllib3.PoolManager(maxsize=16, retries=False)


def post(url):
    try:
        response = POOL.request("POST", url, body=b"order")
    except urllib3.exceptions.HTTPError as error:
        return repr(error)
    return f"{response.status} {response.data.decode()}"


if __name__ == "__main__":
    for count, target in map(str.split, sys.stdin):
        with ThreadPoolExecutor(int(count)) as threads:
            print(*"|".join(threads.map(post, [target] * int(count))).split(), flush=True)
