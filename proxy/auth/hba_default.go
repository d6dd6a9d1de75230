package auth

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"unicode"
)

// defaultHint is the hint for a client that the built-in rules reject.
const defaultHint = "pgproxy's built-in rules reject physical replication and pgproxy's own roles. Superusers and roles that can replicate or read password verifiers may connect only from pgproxy's host. Set auth.hba_file to replace these rules."

// defaultRules is the text of DefaultHBA. "own" stands for pgproxy's own roles. "privileged" stands for
// superusers, roles with REPLICATION, and roles that may call pgproxy.user_lookup. "samenet" includes the networks of the
// other members.
const defaultRules = `
local  replication  all                      reject
host   replication  all         all          reject
local  all          own                      reject
host   all          own         all          reject
local  all          all                      scram-sha-256
host   all          all         127.0.0.0/8  scram-sha-256
host   all          privileged  all          reject
host   all          all         auth.networks  scram-sha-256
host   all          all         samenet      scram-sha-256`

// DefaultHBA returns the rules that apply if auth.hba_file is not set. Clients authenticate with
// scram-sha-256, and physical replication is rejected. They must be in a network of a member, or in ListedNetworks.
//
// Roles that can read or copy all data may connect only from this host. The servers' own address rules cannot
// protect those roles, because the servers see pgproxy's address instead of the client's.
//
// own lists the roles that pgproxy itself connects as. Clients may not use such a role unless it is a
// superuser, which people may need too.
func DefaultHBA(own ...string) *HBA {
	ours := make([]nameMatch, len(own))
	for i, name := range own {
		ours[i] = nameMatch{kind: namePgproxyRole, name: name}
	}
	h := builtinHBA(defaultRules)
	for i := range h.entries {
		e := &h.entries[i]
		switch e.users[0].name {
		case "own":
			e.users = ours
		case "privileged":
			e.users = []nameMatch{{kind: namePrivileged}}
		}
		if e.address.kind == addressSameNet {
			e.address.kind = addressNearby
		}
		if e.rule.Method == MethodReject {
			e.rule.Hint = defaultHint
		}
	}
	return h
}

func builtinHBA(text string) *HBA {
	h, err := ParseHBA(strings.NewReader(strings.TrimSpace(text)), "default")
	if err != nil {
		panic("BUG: the built-in rules are invalid: " + err.Error())
	}
	return h
}

// maxRejectedClients limits the number of entries in rejectedClients.
const maxRejectedClients = 20

// rejectedClients records the clients that the built-in rules have rejected, so that Notices can tell the
// operator how to allow them.
type rejectedClients struct {
	mu    sync.Mutex
	lines []string // pg_hba.conf lines that would allow those clients
}

// record adds a client, and returns the advice for the pgproxy log.
func (k *rejectedClients) record(c ConnInfo) string {
	if !Queryable(c.User) || strings.ContainsFunc(c.User, unicode.IsControl) {
		return "" // the name is not a valid role name, or would corrupt the line
	}
	database, line := "all", ""
	if c.Replication {
		database = "replication"
	}
	user := `"` + strings.ReplaceAll(c.User, `"`, `""`) + `"` // quote the name so that it is not read as a keyword
	if addr := c.Remote.Unmap().WithZone(""); c.Local {
		line = fmt.Sprintf("local %s %s scram-sha-256", database, user)
	} else {
		line = fmt.Sprintf("host %s %s %s/%d scram-sha-256", database, user, addr, addr.BitLen())
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.lines) < maxRejectedClients && !slices.Contains(k.lines, line) {
		k.lines = append(k.lines, line)
	}
	return "to admit it, run pgproxy config set client_rules=@FILE with this line, followed by the rules for all other clients: " + line
}

// Notices returns a message for each client that the built-in rules have rejected since startup, up to
// maxRejectedClients. Each message includes the pg_hba.conf line that would allow the client.
func (a *Authenticator) Notices() []string {
	a.rejected.mu.Lock()
	defer a.rejected.mu.Unlock()
	var out []string
	for _, line := range a.rejected.lines {
		out = append(out, "the built-in rules rejected a client; to allow it, set auth.hba_file to a file with this line, followed by the rules for all other clients: "+line)
	}
	return out
}
