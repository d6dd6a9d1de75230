package packages

import "strings"

func (s *site) rotatePasswords() {
	p := readProcedure(s.t, "security.md", "Rotating a password or token")
	for role, file := range map[string]string{"pgproxy": "monitor.password", "repl": "repl.password"} {
		next := "the-second-password-of-" + role
		s.hosts[s.primary()].follow(next+"\n"+next+"\n", p.step(1, "password pgproxy", "password "+role))
		s.everywhere(`printf '#!/bin/sh\nfor file; do echo ` + next + ` >"$file"; done\n' >editor; chmod 755 editor; export SUDO_EDITOR=/root/editor
` + p.step(2, "monitor.password", file))
		s.each(func(m *machine) {
			if out := m.run(p.step(3)); strings.Contains(out, "28P01") || strings.Contains(out, "password authentication") {
				s.t.Errorf("a server rejects the new password of %s:\n%s", role, out)
			}
		})
	}
	// A switchover opens new connections as both roles.
	s.makePrimary(map[bool]string{true: "h2", false: "h1"}[s.primary() == "h1"])
}

func (s *site) replaceCertificate() {
	p := readProcedure(s.t, "security.md", "Replacing the certificate")
	for _, subject := range []string{"first", "second"} {
		s.everywhere("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -keyout new.key -out new.crt -subj /CN=" + subject + "\n" + p.step(1))
		if subject == "first" {
			s.extendAll("listen: {tls: {cert_file: /etc/pgproxy/server.crt, key_file: /etc/pgproxy/server.key}}")
			s.everywhere("pgproxy reload")
		}
		s.each(func(m *machine) { m.awaitOutput(strings.TrimSpace(p.step(2)), "^subject=CN = "+subject) })
	}
}

func (s *site) rotateSecret() {
	p := readProcedure(s.t, "security.md", "Rotating the cluster secret")
	h1 := s.hosts["h1"]
	h1.follow("", "install -m 600 /etc/pgproxy/secret old.secret\n"+p.step(1))
	copied := h1.run("tar -C /etc/pgproxy -c secret.new | base64")
	s.each(func(m *machine) { m.runWithInput(copied, "base64 -d | tar -C /etc/pgproxy -xp") })
	h1.run("pgproxy nodes --host localhost --secret-file old.secret")
	for step := 2; step <= 4; step++ {
		s.everywhere(p.step(step))
		// Open connections outlast steps 2 and 3, so only a restart shows that the members still accept each other.
		s.hosts["h3"].run("systemctl restart pgproxy")
		s.awaitProtected()
	}
	h1.run("pgproxy nodes --host localhost")
	if out, err := h1.try("", "pgproxy nodes --host localhost --secret-file old.secret"); err == nil {
		s.t.Errorf("the old secret still works:\n%s", out)
	}
}
