"""Runs the query in the first argument for each number from 1 to the second argument, and checks that it returns
the square. It calls libpq's PQexecParams, as PHP's pg_query_params does."""

import sys

from psycopg import pq

conn = pq.PGconn.connect(b"")
for n in range(1, int(sys.argv[2]) + 1):
    result = conn.exec_params(sys.argv[1].encode(), [b"%d" % n])
    assert result.get_value(0, 0) == b"%d" % (n * n), result.error_message
conn.finish()
