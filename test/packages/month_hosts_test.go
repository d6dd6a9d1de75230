package packages

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"
	"time"
)

// joinByManual follows the three steps from first on, which install the packages on m, create a token on h1, and join.
func (s *site) joinByManual(p *procedure, first int, m *machine, options ...string) {
	s.t.Helper()
	m.put(s.deb)
	m.follow("", p.step(first))
	m.follow("", p.step(first+2, "TOKEN", s.token(p.step(first+1))+" --yes "+strings.Join(options, " ")))
}

// token runs a command on h1 that prints a join command, and returns the token in that.
func (s *site) token(command string) string {
	s.t.Helper()
	out := s.hosts["h1"].run(command)
	token := regexp.MustCompile(`pgproxy join 10\.77\.0\.11 --token (\S+)`).FindStringSubmatch(out)
	if token == nil {
		s.t.Fatalf("no join command in:\n%s", out)
	}
	return token[1]
}

// awaitGone waits until the cluster has neither a server nor a member with the given name.
func (s *site) awaitGone(name string) {
	s.t.Helper()
	s.hosts["h1"].wait(name+" is gone", "", `out=$(pgproxy nodes && pgproxy watchdog) && echo "$out" && ! echo "$out" | grep -q '^`+name+` '`)
}

func (s *site) addAndRemoveHost() { s.removeH4(s.addH4()) }

func (s *site) addH4() *machine {
	s.t.Helper()
	h4 := s.bootAgain(s.t, "h4")
	s.joinByManual(readProcedure(s.t, "administration.md", "Add a host"), 1, h4)
	s.hosts["h1"].awaitOutput("pgproxy nodes", `^h4 .* streaming`)
	return h4
}

func (s *site) removeH4(h4 *machine) {
	s.t.Helper()
	h4.follow("", documented(s.t, "administration.md", "Remove a host", "sudo pgproxy leave")+" --yes")
	s.awaitGone("h4")
}

func (s *site) addByHandAndRemoveDead() {
	add := readProcedure(s.t, "installation-by-hand.md", "Add a host by hand")
	h1, h4, install := s.hosts["h1"], s.bootAgain(s.t, "h4"), threeHosts(s.t)
	h4.put(s.deb)
	h4.follow("", install[1].block("sudo apt-get install")+install[2].block("sudo tee"))
	h4.runWithInput(install[3].block("host  replication"), "cat >>/etc/postgresql/15/main/pg_hba.conf")
	h4.runWithInput(h1.run("tar -C /etc/pgproxy -c . | base64"), "base64 -d | tar -C /etc/pgproxy -xp")
	h4.follow("", install[7].block("sudo sed")+install[7].block("sudo systemctl stop"))
	h4.edit(func(file document) {
		own := h4.parse(add.step(2))
		file["name"], file["backends"] = "h4", own["backends"]
		maps.Copy(file["watchdog"].(document), own["watchdog"].(document))
	})
	h4.follow("", add.step(3))
	for name := range s.hosts {
		s.onNetwork(name, "ip neighbor flush to 10.77.0.14") // The previous task had another machine at this address.
	}
	h1.follow("", add.step(4))
	h1.awaitOutput("pgproxy nodes", "^h4 ")
	h1.follow("", add.step(5))
	h1.awaitOutput("pgproxy nodes", `^h4 .* streaming`)

	remove := readProcedure(s.t, "administration.md", "Remove a dead host")
	s.powerOff("h4", h4)
	h1.follow("", remove.step(2))
	s.awaitGone("h4")
	s.each(func(m *machine) {
		m.wait("the slot of h4 is dropped", "", "out=$("+strings.TrimSpace(remove.step(4))+`) && echo "$out" && ! echo "$out" | grep -q pgproxy_h4`)
	})
}

// replace boots a new machine with the name and address of a lost host, and follows the manual on it.
func (s *site) replace(name string, options ...string) {
	s.t.Helper()
	m := s.bootAgain(s.whole, name)
	m.t = s.t
	s.hosts[name] = m
	s.joinByManual(readProcedure(s.t, "administration.md", "Replace a host"), 2, m, options...)
}

func (s *site) replaceHost() {
	s.makePrimary("h3")
	s.powerOff("h3", s.hosts["h3"])
	s.hosts["h1"].awaitOutput("pgproxy status", "^primary h[12] ")
	s.replace("h3")
}

// loseTwoHosts leaves one host of three, so the steps for other remaining hosts do not apply.
func (s *site) loseTwoHosts() {
	takeover, h1 := readSomeSteps(s.t, "two-hosts.md", "Taking over"), s.hosts["h1"]
	s.loseH2AndH3()
	h1.awaitOutput(strings.TrimSpace(takeover.step(2)), "run pgproxy takeover here")
	s.takeOverOnH1(takeover)
	s.replaceH2AndH3()
}

// loseHalfOfFour leaves two hosts without a majority, so every step of the takeover applies.
func (s *site) loseHalfOfFour() {
	takeover, h1, h4 := readProcedure(s.t, "two-hosts.md", "Taking over"), s.hosts["h1"], s.addH4()
	s.loseH2AndH3()
	h4.awaitOutput(strings.TrimSpace(takeover.step(2)), "run pgproxy takeover on h1")
	h1.awaitOutput("pgproxy status", "HAS NO MAJORITY")
	h4.follow("", takeover.step(3))
	s.takeOverOnH1(takeover)
	h4.follow("", takeover.step(5))
	h1.awaitOutput("pgproxy watchdog", `^h4 .* follower`)
	h1.awaitOutput("pgproxy nodes", `^h4 .* streaming`)
	s.replaceH2AndH3()
	s.removeH4(h4)
}

func (s *site) loseH2AndH3() {
	s.t.Helper()
	s.makePrimary("h1")
	for _, name := range []string{"h2", "h3"} {
		s.powerOff(name, s.hosts[name])
	}
}

func (s *site) takeOverOnH1(takeover *procedure) {
	s.t.Helper()
	s.hosts["h1"].follow("", takeover.step(4, "takeover", "takeover --accept-loss --yes"))
	s.writer.AwaitWrite(time.Now())
}

func (s *site) replaceH2AndH3() {
	s.t.Helper()
	back := readProcedure(s.t, "administration.md", "Return to three hosts")
	s.replace("h2", "--failover-priority 0") // excludeAndNotify has set that, and the manual says to pass it again
	s.replace("h3")
	s.hosts["h1"].wait("no problem remains", "", back.step(3))
}

// bootAgain boots a clean machine with the name and address that an earlier machine may have had. The machine runs
// until t ends.
func (s *site) bootAgain(t *testing.T, name string) *machine {
	s.t.Helper()
	if old := s.nets[name]; old != nil {
		if err := old.Cut(); err != nil {
			s.t.Fatal(err)
		}
	}
	s.booted++
	host, err := s.lab.Add(fmt.Sprint("new", s.booted), "10.77.0.1"+name[1:]+"/24")
	if err != nil {
		s.t.Fatal(err)
	}
	s.nets[name] = host
	return bootOn(t, host, name, debian)
}
