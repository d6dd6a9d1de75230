package packages

import "strings"

// ownPool also checks that pgproxy sessions shows which application uses the pool.
func (s *site) ownPool() {
	p := readProcedure(s.t, "routes.md", "Give one application its own pool")
	h1 := s.hosts["h1"]
	s.hosts[s.primary()].run(locally("postgres", "CREATE ROLE report LOGIN PASSWORD '"+password+"'"))
	h1.follow("", p.step(1))
	defer h1.run("pgproxy config unset routes")

	// Three clients stay connected. Only in transaction mode can two server connections serve them all.
	client := strings.Replace(through("report", "app", "/* pgproxy: primary */ SELECT pg_backend_pid() FROM pg_sleep(1)"), "psql", "PGAPPNAME=nightly psql", 1)
	h1.wait("the new role logs in", "", through("report", "app", "SELECT 1"))
	h1.run("for n in 1 2 3; do " + client + ` -c '\! while [ ! -e done ]; do sleep 0.2; done' >pid$n 2>&1 & done`)
	defer h1.run("touch done")
	h1.awaitOutput(documented(s.t, "administration.md", "Find slow queries and end a session", "pgproxy sessions"), `report .*nightly`)
	h1.awaitOutput("cat pid? | grep -cE '^[0-9]+$'", "^3$")
	if pids := strings.Fields(h1.run("sort -u pid?")); len(pids) > 2 {
		s.t.Errorf("the role used the server connections %v, want at most two", pids)
	}
	h1.awaitOutput(strings.TrimSpace(p.step(2)), ` report .* 2 +h.$`)
}

func (s *site) secondCluster() {
	p := readProcedure(s.t, "clusters.md", "Add, change and remove clusters")
	h1, b1 := s.hosts["h1"], boot(s.t, s.lab, "h6", debian)
	b1.put(s.deb)
	b1.follow("", "apt-get install -y "+downloaded+`
echo "listen_addresses = '*'" >/etc/postgresql/15/main/conf.d/listen.conf
echo 'host all all 10.77.0.0/24 scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf
systemctl restart postgresql@15-main
`+locally("postgres", "CREATE ROLE clerk LOGIN PASSWORD '"+password+"'")+" -c 'CREATE DATABASE invoices OWNER clerk'")
	monitor := strings.TrimSpace(h1.run("cat /etc/pgproxy/monitor.password")) + "\n"
	b1.follow(monitor+monitor, p.step(1))
	defer s.extendAll(p.step(2))()
	s.everywhere(p.step(3))
	h1.awaitOutput(through("clerk", "invoices", "CREATE TABLE IF NOT EXISTS bills (n int); SELECT host(inet_server_addr())"), `^10\.77\.0\.16$`)
}
