package readiness

import (
	"fmt"
	"net/netip"

	"github.com/pgproxy/pgproxy/internal/cluster"
)

// Role describes one of pgproxy's roles, and what the server has for it.
type Role struct {
	User, Database string
	Replication    bool   // true for the replication role, false for the monitor role
	Key            string // the configuration key that names the role
	PasswordFile   string
	Certificate    bool // the role's logins offer a client certificate

	Exists     bool `json:"exists"`
	CanLogIn   bool `json:"can_log_in"`
	Replicates bool `json:"replicates"`
	Expired    bool `json:"expired"`
	NoSessions bool `json:"no_sessions"` // CONNECTION LIMIT is 0
	CanConnect bool `json:"can_connect"` // it has the privilege for Database
	CanRewind  bool `json:"can_rewind"`
	ReadsStats bool `json:"reads_stats"` // it has the privileges of pg_read_all_stats
	MD5        bool `json:"md5"`         // its password is stored as an MD5 hash
}

// Attempt returns a login of the role from an address.
func (r Role) Attempt(l Login, from netip.Addr) Attempt {
	return Attempt{Login: l, From: from, Certificate: r.Certificate, MD5: r.MD5}
}

// WhyNoLogin returns the reason why no server lets the role do its work, and the advice. Both are empty if the
// catalog shows no reason.
func (r Role) WhyNoLogin() (text, advice string) {
	alter := func(options string) string { return Run(Primary, Psql("ALTER ROLE "+name(r.User)+" "+options)) }
	switch {
	case !r.Exists:
		return fmt.Sprintf("there is no role %q (%s)", r.User, r.Key), Run(Primary, r.setUp()) + ", and then " + r.setPassword()
	case r.Replication && !(r.CanLogIn && r.Replicates):
		return fmt.Sprintf("the role %q needs LOGIN and REPLICATION", r.User), alter("LOGIN REPLICATION")
	case !r.CanLogIn:
		return fmt.Sprintf("the role %q needs LOGIN", r.User), alter("LOGIN")
	case r.NoSessions:
		return fmt.Sprintf("the role %q has CONNECTION LIMIT 0", r.User), r.RaiseLimit()
	case !r.CanConnect:
		return fmt.Sprintf("the role %q may not connect to the database %s", r.User, r.Database),
			Run(Primary, Psql("GRANT CONNECT ON DATABASE "+name(r.Database)+" TO "+name(r.User), "ALTER DATABASE "+name(r.Database)+" CONNECTION LIMIT -1"))
	}
	return "", ""
}

// CheckPrivileges returns the defect of a role that can log in, but lacks the privileges for its work.
func (r Role) CheckPrivileges(s Server) []cluster.Defect {
	if !r.Replication && !r.ReadsStats {
		var blocks cluster.Ability
		if s.Others > 0 { // A failover works, but pgproxy restart and promote refuse.
			blocks = cluster.CanStart
		}
		return []cluster.Defect{{
			Blocks: blocks, Advice: Run(Primary, Psql("GRANT pg_monitor TO "+name(r.User))),
			Text: fmt.Sprintf("the role %q lacks pg_monitor, so the members cannot see which standbys stream", r.User),
		}}
	}
	if !r.Replication || r.CanRewind || s.OnDRBD && s.Others == 0 {
		return nil
	}
	text := fmt.Sprintf("the role %q lacks the privileges that pg_rewind needs", r.User)
	return []cluster.Defect{{Blocks: s.WithoutRewind(), Text: text, Advice: Run(Primary, r.setUp())}}
}

// setUp returns the shell command that creates the role and grants its privileges.
func (r Role) setUp() string {
	if r.Replication {
		return "sudo pgproxy setup-sql --replication " + Word(r.User) + " -c /etc/pgproxy/pgproxy.yaml | sudo pgproxy server psql"
	}
	return "pgproxy setup-sql --user " + Word(r.User) + " | sudo pgproxy server psql -d " + Word(r.Database)
}

// setPassword returns the end of the advice to give the role the password in its file. psql's command keeps the
// password out of the server log and the list of processes.
func (r Role) setPassword() string {
	command := "`" + Psql(`\password `+name(r.User)) + "`"
	if r.PasswordFile == "" {
		return command
	}
	return command + " and enter the password in " + r.PasswordFile
}

// FixPassword returns the advice for a password that the servers reject.
func (r Role) FixPassword() string {
	if r.Expired {
		return "it has expired; " + Run(Primary, Psql("ALTER ROLE "+name(r.User)+" VALID UNTIL 'infinity'"))
	}
	return "on " + Primary + ", run " + r.setPassword() + ", or put the new password into that file on every host and reload pgproxy"
}

// RaiseLimit returns the advice for a role that has reached its connection limit.
func (r Role) RaiseLimit() string {
	return Run(Primary, Psql("ALTER ROLE "+name(r.User)+" CONNECTION LIMIT -1"))
}
