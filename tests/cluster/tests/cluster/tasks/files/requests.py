"""Usage: HOSTS PATH. Creates /run/asking, and asks port 8080 of the hosts in turn until that file is removed.

Prints each failure.
"""

import sys
import time
from http.client import HTTPConnection, HTTPException
from pathlib import Path

asking = Path("/run/asking")
asking.touch()
answers = 0
while asking.exists():
    for host in range(1, int(sys.argv[1]) + 1):
        connection = HTTPConnection(f"198.18.0.{host}", 8080, timeout=20)
        try:
            connection.request("GET", sys.argv[2])
            if not connection.getresponse().read().startswith(b"version"):
                raise HTTPException("wrong page")
            answers += 1
        except (OSError, HTTPException) as error:
            print(f"{time.strftime('%T', time.gmtime())} h{host}: {error!r}")
        connection.close()
        time.sleep(0.02)
if not answers:
    print("no answer")
