# Runs the request of TestConnectingPage with psql.
connect() {
	# SNIPPET
}
echo "INSERT INTO requests (id) VALUES (1)" | connect | grep -qx 'INSERT 0 1' && echo 1 done
