package packages

import (
	"strings"
	"time"
)

// newVirtualIP changes the virtual IP, and then changes it back for the other tasks.
func (s *site) newVirtualIP() {
	p := readProcedure(s.t, "administration.md", "Add, change or remove a virtual IP")
	for _, change := range []struct{ from, to string }{{"10.77.0.100", "10.77.0.101"}, {"10.77.0.101", "10.77.0.100"}} {
		entry := "vip:\n" + p.step(1, "10.77.0.101", change.to)
		s.extendAll(entry)
		s.hosts["h1"].awaitOutput(p.step(2), change.to+"/24 on h")
		s.writer.redirect(change.to)
		for _, name := range s.holderLast(change.from) {
			m := s.hosts[name]
			m.edit(func(file document) { file["vip"] = m.parse(entry)["vip"] })
		}
		s.each(func(m *machine) {
			m.wait("the old address is gone", "", "! grep -q '"+change.from+"$' /proc/net/fib_trie")
		})
		s.writer.AwaitWrite(time.Now())
	}
}

func (s *site) newAddress() {
	p := readProcedure(s.t, "networks.md", "Change the address of a host")
	s.makePrimary("h1")
	h1, h3 := s.hosts["h1"], s.hosts["h3"]
	h3.follow("", p.step(2))
	s.readdress("h3", "10.77.0.23")
	s.everywhere(p.step(4))
	h3.follow("", p.step(5))
	h1.awaitOutput("pgproxy nodes", `^h3 +10\.77\.0\.23:`)
	h1.follow("", p.step(6))
	s.awaitProtected()
	s.makePrimary("h3") // The other standbys must reach h3 at its new address.
}

func (s *site) newNetwork() {
	p := readProcedure(s.t, "networks.md", "Move all hosts to a new network")
	s.listAllHosts()
	s.awaitProtected()
	primary := s.primary()
	s.everywhere(p.step(2))
	s.hosts[primary].follow("", p.step(3))
	for name, m := range s.hosts {
		if name != primary {
			m.follow("", p.step(3))
		}
	}
	for name, m := range s.hosts {
		old, _, _ := strings.Cut(ownMember(m.config())["address"].(string), ":")
		s.readdress(name, strings.Replace(old, "10.77.", "10.88.", 1))
	}
	s.everywhere(p.step(5))
	s.all(func(_ string, m *machine) { m.follow("", p.step(6)) })
	s.writer.redirect("10.88.0.100")
	s.awaitProtected()
	if now := s.primary(); now != primary {
		s.t.Errorf("the primary was %s and is %s", primary, now)
	}
}

// listAllHosts copies each host's own entries in backends and watchdog.members to the files of all hosts.
func (s *site) listAllHosts() {
	var backends, members []any
	s.each(func(m *machine) {
		file := m.config()
		backends, members = append(backends, ownBackend(file)), append(members, ownMember(file))
	})
	s.each(func(m *machine) {
		m.edit(func(file document) { file["backends"], file["watchdog"].(document)["members"] = backends, members })
	})
}
