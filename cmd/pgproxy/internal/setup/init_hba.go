package setup

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// An hbaEdit adds the lines for a cluster to the text of pg_hba.conf, in which the first matching line applies.
type hbaEdit struct {
	monitor, replication string // role names
	networks             []netip.Prefix
	tls                  bool // the server has ssl = on
}

// apply returns the new text, and a description of the change for the plan. It adds only the missing lines.
//
// The lines for pgproxy's own roles come first, because no existing rule was written with those roles in mind.
// The line for all other roles comes as late as possible, so that the existing rules for them still apply.
func (e hbaEdit) apply(text string) (next string, plan []string) {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	kind := "host"
	if e.tls && slices.ContainsFunc(lines, distinguishesTLS) {
		kind = "hostssl"
	}
	insert := func(at int, database, role string, network netip.Prefix) []string {
		rule := fmt.Sprintf("%s %s %s %s scram-sha-256", kind, database, role, network)
		if slices.ContainsFunc(lines[:min(at+1, len(lines))], func(line string) bool { return strings.Join(hbaFields(line), " ") == rule }) {
			return nil
		}
		lines = slices.Insert(lines, at, rule+"  # pgproxy init")
		return []string{"  " + rule}
	}
	var first []string
	at := 0
	for _, network := range e.networks {
		for _, login := range [][2]string{{"replication", e.replication}, {"postgres", e.replication}, {"all", e.monitor}} {
			first = append(first, insert(at, login[0], login[1], network)...)
			at++
		}
	}
	if len(first) > 0 {
		plan = append([]string{"at the top, for pgproxy's own roles:"}, first...)
	}
	for _, network := range e.networks {
		at, place := len(lines), "at the end"
		if i := slices.IndexFunc(lines, func(line string) bool { return rejectsAll(line, network) }); i >= 0 {
			at, place = i, fmt.Sprintf("before %q", strings.Join(hbaFields(lines[i]), " "))
		}
		if added := insert(at, "all", "all", network); added != nil {
			plan = append(plan, fmt.Sprintf("%s, so that every role with a password can log in from %s, through pgproxy or directly:", place, network), added[0])
		}
	}
	return strings.Join(lines, "\n") + "\n", plan
}

func hbaFields(line string) []string {
	rule, _, _ := strings.Cut(line, "#")
	return strings.Fields(rule)
}

// distinguishesTLS reports whether a line shows that the administrator wants TLS for remote connections.
func distinguishesTLS(line string) bool {
	f := hbaFields(line)
	return len(f) > 0 && (f[0] == "hostssl" || f[0] == "hostnossl" && slices.Contains(f, "reject"))
}

// rejectsAll reports whether a line rejects every role from the whole network, so that no later line could apply.
func rejectsAll(line string, network netip.Prefix) bool {
	f := hbaFields(line)
	if len(f) < 5 || f[0] != "host" && f[0] != "hostssl" || f[1] != "all" || f[2] != "all" || f[len(f)-1] != "reject" {
		return false
	}
	if mask := net.ParseIP(f[4]); mask != nil {
		if mask.To4() != nil {
			mask = mask.To4()
		}
		bits, _ := net.IPMask(mask).Size()
		f[3] = fmt.Sprintf("%s/%d", f[3], bits)
	}
	rejected, err := netip.ParsePrefix(f[3])
	return f[3] == "all" || err == nil && rejected.Bits() <= network.Bits() && rejected.Contains(network.Addr())
}

// trustNotes returns a line for the plan for each rule that admits remote clients without a password.
func trustNotes(text string) (notes []string) {
	for line := range strings.Lines(text) {
		f := hbaFields(line)
		if len(f) < 5 || f[len(f)-1] != "trust" || f[3] == "localhost" || f[3] == "samehost" {
			continue
		}
		if address, _, _ := strings.Cut(f[3], "/"); !net.ParseIP(address).IsLoopback() {
			notes = append(notes, fmt.Sprintf("WARNING: PostgreSQL will listen on all addresses, and the existing line %q asks for no password", strings.Join(f, " ")))
		}
	}
	return notes
}

// hbaStep returns the step that lets the hosts of the cluster connect to the server.
func (c *Init) hbaStep(s *Server, found primaryState, networks []netip.Prefix) Step {
	file := found.Settings["hba_file"]
	edit := hbaEdit{monitor: c.MonitorUser, replication: c.ReplicationUser, networks: networks, tls: found.Settings["ssl"] == "on"}
	_, added := edit.apply(readText(file))
	return Step{
		Title:   "Admit the hosts of the cluster in " + file,
		Details: slices.Concat(added, trustNotes(readText(file)), md5Note(found.MD5Roles)),
		Do: func(ctx context.Context) error {
			if err := EditFile(file, func(old string) string { next, _ := edit.apply(old); return next }); err != nil {
				return err
			}
			// With an invalid line, a reload would have no effect and a restart would fail.
			invalid, err := s.SQL(ctx, "postgres", "SELECT format('line %s: %s', line_number, error) FROM pg_hba_file_rules WHERE error IS NOT NULL")
			if err == nil && invalid != "" {
				return fmt.Errorf("%s has an error: %s", file, invalid)
			}
			if err == nil {
				_, err = s.SQL(ctx, "postgres", "SELECT pg_reload_conf()")
			}
			return err
		},
	}
}
