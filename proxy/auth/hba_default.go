package auth

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"unicode"
)

// defaultHint tells who is refused by the built-in rules what to do.
const defaultHint = "pgproxy's built-in rules refuse physical replication and pgproxy's own roles, and let in superusers and roles that may replicate or look up passwords only from pgproxy's own host. An auth.hba_file replaces them."

// defaultRules are those of DefaultHBA. "own" stands for pgproxy's own roles, and "privileged" for superusers, roles
// with REPLICATION and those that may call pgproxy.user_lookup.
const defaultRules = `
local  replication  all                      reject
host   replication  all         all          reject
local  all          own                      reject
host   all          own         all          reject
local  all          all                      scram-sha-256
host   all          all         127.0.0.0/8  scram-sha-256
host   all          privileged  all          reject
host   all          all         all          scram-sha-256`

// DefaultHBA is what holds without a file. Everyone gets in by scram-sha-256, but whoever can read or
// copy all databases does only from this host: the servers see pgproxy's address in place of
// the client's, so that their own rules by address do not keep anybody out. own are the roles that
// pgproxy itself connects as; they have no business here, unless one is a superuser whom people use, too.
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
		if e.rule.Method == MethodReject {
			e.rule.Hint = defaultHint
		}
	}
	return h
}

// FirstReleaseHBA is what held without a file in the first release: everyone gets in by scram-sha-256.
func FirstReleaseHBA() *HBA {
	return builtinHBA("local all,replication all scram-sha-256\nhost all,replication all all scram-sha-256")
}

func builtinHBA(text string) *HBA {
	h, err := ParseHBA(strings.NewReader(strings.TrimSpace(text)), "default")
	if err != nil {
		panic("BUG: built-in rules have a fault: " + err.Error())
	}
	return h
}

// maxKeptOut bounds how many clients keptOut remembers.
const maxRejectedClients = 20

// keptOut remembers whom the built-in rules have refused, for an operator who wonders.
type rejectedClients struct {
	mu    sync.Mutex
	lines []string // that would let them in, in the syntax of pg_hba.conf
}

func (k *rejectedClients) record(c ConnInfo) {
	if !Queryable(c.User) || strings.ContainsFunc(c.User, unicode.IsControl) {
		return // it is no role's name, or would break the line
	}
	database, line := "all", ""
	if c.Replication {
		database = "replication"
	}
	user := `"` + strings.ReplaceAll(c.User, `"`, `""`) + `"` // without any other meaning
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
}

// Notices says whom the built-in rules have refused since the start, and what lets them in.
func (a *Authenticator) Notices() []string {
	a.rejected.mu.Lock()
	defer a.rejected.mu.Unlock()
	var out []string
	for _, line := range a.rejected.lines {
		out = append(out, "the built-in rules have refused a client; to let it in, put this line into a file for auth.hba_file, and the rules for all others after it: "+line)
	}
	return out
}
