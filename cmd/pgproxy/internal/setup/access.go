package setup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/postgres/hbablock"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// An access describes who may log in to a server, and carries that over to pgproxy.
type access struct {
	server *host.Server
	found  serverState
	cfg    *configs.Config // pgproxy's configuration, without the keys that addKeys derives

	file    string      // the server's pg_hba.conf
	text    string      // its content when it was inspected
	own     string      // text without the lines of pgproxy init
	rules   []auth.Line // the rules in own
	earlier hbablock.Earlier

	newAuthority bool // set by planAuthority

	// listsNetworks is true if derived rules get a line for auth.networks. An existing cluster gets none, because an
	// upgrade may have set that key to all.
	listsNetworks bool
	pooler        bool // the rules are derived even from the package's default, and there is no other host
}

// inspectAccess reads the server's rules as they were before any run of pgproxy init.
func inspectAccess(s *host.Server, found serverState, cfg *configs.Config) (*access, error) {
	a := &access{server: s, found: found, cfg: cfg, file: found.Settings["hba_file"]}
	if err := s.Owner.As(a.read); err != nil {
		return nil, fmt.Errorf("read the rules in %s: %w", a.file, err)
	}
	return a, nil
}

func (a *access) read() error {
	data, err := os.ReadFile(a.file)
	if err != nil {
		return err
	}
	if len(a.found.HBAErrors) > 0 { // The server then uses earlier rules, which nobody can read, and would not restart.
		return errors.New(strings.Join(a.found.HBAErrors, "; "))
	}
	a.text = string(data)
	whole, err := auth.ReadLines(strings.NewReader(a.text), a.file)
	if err != nil {
		return err
	}
	// The view pg_hba_file_rules omits quotes and some options, so it serves only to verify the result.
	if !slices.EqualFunc(whole, a.found.HBARules, func(l auth.Line, theirs string) bool {
		return theirs == l.Type+" "+l.Method || theirs == "local peer" && l.Method == "ident"
	}) {
		return errors.New("pgproxy finds other rules than the view pg_hba_file_rules shows; remove backslashes at the ends of lines")
	}
	before, _, after, err := hbablock.Cut(a.text)
	if err != nil {
		return err
	}
	a.own, a.earlier = hbablock.CutEarlier(before + after)
	a.rules, err = auth.ReadLines(strings.NewReader(a.own), a.file)
	return err
}

// derivesRules reports whether pgproxy's client rules come from the server's.
func (a *access) derivesRules() bool {
	return a.cfg.Auth.HBAFile == "" && (a.pooler || !isPackageDefault(a.rules))
}

// derive returns pgproxy's client rules, and the result for each rule of the server.
func (a *access) derive() (string, []carriedRule) {
	d := derivation{monitor: a.cfg.Monitor.User, version: a.server.Version}
	if a.cfg.Agent != nil {
		d.replication = a.cfg.Agent.Replication.User
	}
	if all := []string{"all"}; a.listsNetworks {
		d.listed = auth.Line{Type: a.connectionType(), Databases: all, Users: all, Address: auth.ListedNetworks, Method: a.passwordMethod()}
	}
	d.verifiesCertificates = a.tlsFile("ssl_ca_file") != "" && a.found.Settings["ssl_crl_file"]+a.found.Settings["ssl_crl_dir"] == ""
	return d.derive(a.rules)
}

// addKeys adds the keys for client rules and TLS that the operator has not set.
func (a *access) addKeys(file mapping) mapping {
	if a.newAuthority {
		file = file.with("listen.tls.ca_secret_file", host.CASecretFile)
	}
	if a.usesServerCertificate() {
		file = file.with("listen.tls.cert_file", a.tlsFile("ssl_cert_file")).with("listen.tls.key_file", a.tlsFile("ssl_key_file"))
	}
	if !a.derivesRules() {
		return file
	}
	_, carried := a.derive()
	if a.cfg.Listen.TLS.ClientCAFile == "" && slices.ContainsFunc(carried, func(r carriedRule) bool { return len(r.to.Options) > 0 }) {
		file = file.with("listen.tls.client_ca_file", a.tlsFile("ssl_ca_file"))
	}
	return file.with("auth.hba_file", host.ClientRulesFile)
}

// clientStep returns the step that writes pgproxy's client rules. Its details say who can log in through pgproxy.
func (a *access) clientStep() (dialog.Step, error) {
	port := "through pgproxy (" + a.cfg.Listen.Address + ")"
	nothing := func(context.Context) error { return nil }
	switch {
	case a.cfg.Auth.HBAFile != "":
		return dialog.Step{Title: "Admit clients " + port + " by your rules in " + a.cfg.Auth.HBAFile, Do: nothing, Details: append([]string{
			"the rules in " + a.file + " do not apply to these clients",
		}, a.tlsNotes()...)}, nil
	case !a.derivesRules():
		networks, err := localNetworks()
		return dialog.Step{Title: "Admit clients " + port + " by the built-in rules", Do: nothing, Details: slices.Concat(
			[]string{a.file + " is the package's default, which admits no other host"},
			builtInNotes(networks, a.cfg), md5Note(a.found.MD5Roles), a.tlsNotes(),
		)}, err
	case hostfs.Exists(host.ClientRulesFile) && !strings.HasPrefix(hostfs.ReadText(host.ClientRulesFile), clientRulesHeader):
		return dialog.Step{}, fmt.Errorf("%s exists, and pgproxy init did not write it; move it away, or name it as auth.hba_file", host.ClientRulesFile)
	}
	text, carried := a.derive()
	details := []string{"first reject pgproxy's own roles and physical replication, then apply the rules of " + a.file + ":"}
	for _, r := range carried {
		switch {
		case r.from.Type == "local" && a.cfg.Listen.UnixSocketDir == "":
		case r.why == "":
			details = append(details, "  "+r.to.String())
		default:
			details = append(details, "  "+r.to.String(), fmt.Sprintf("    NOT CARRIED OVER: %q, because %s", member.PublicRule(r.from), r.why))
		}
	}
	listed := a.listsNetworks && a.cfg.Auth.Networks != ""
	if listed {
		details = append(details, auth.ListedNetworks+" stands for "+describeNetworks(string(a.cfg.Auth.Networks))+", except for superusers and roles with REPLICATION")
	} else if a.listsNetworks {
		details = append(details, auth.ListedNetworks+" stands for the networks in --clients, of which there are none")
	}
	if !listed && !slices.ContainsFunc(carried, func(r carriedRule) bool { return admitsOtherHosts(r.to) && r.to.Address != auth.ListedNetworks }) {
		details = append(details, noOtherHost)
	}
	if edit := "from now on, edit the rules for pgproxy's clients in " + host.ClientRulesFile; a.pooler {
		details = append(details, edit+"; pg_hba.conf applies to direct connections, and to pgproxy's own address")
	} else {
		details = append(details, edit+" on every host; pg_hba.conf applies only to direct connections",
			"rules from pgproxy config set client_rules=@FILE apply on all hosts, and override that file")
	}
	return dialog.Step{
		Title: "Admit clients " + port + " by the server's rules, written to " + host.ClientRulesFile, Details: append(details, a.tlsNotes()...),
		Do: func(context.Context) error {
			if err := errors.Join(a.checkUnchanged(), os.MkdirAll(host.ConfigDirectory, 0o755)); err != nil {
				return err
			}
			return hostfs.WriteFile(host.ClientRulesFile, []byte(text), hostfs.Owner{GID: a.server.Owner.GID}, 0o640)
		},
	}, nil
}

// md5Note returns a line for the plan if some roles could not log in with the built-in rules.
func md5Note(roles []string) []string {
	if len(roles) == 0 {
		return nil
	}
	return []string{"these roles have md5 passwords, which must be set again before they can log in through pgproxy: " + strings.Join(roles, ", ")}
}

// checkUnchanged returns an error if the plan no longer describes the server's file.
func (a *access) checkUnchanged() error {
	if a.server.Owner.ReadText(a.file) != a.text {
		return fmt.Errorf("%s has changed since the plan was made", a.file)
	}
	return nil
}

// memberTemplate returns the rule with which a member logs in for its clients.
func (a *access) memberTemplate() string {
	return a.connectionType() + " all all " + hbablock.Address + " " + a.passwordMethod()
}

// passwordMethod returns the method for a new rule. The method md5 uses SCRAM for a role that has a SCRAM verifier.
func (a *access) passwordMethod() string {
	if !isPackageDefault(a.rules) && slices.ContainsFunc(a.rules, func(l auth.Line) bool { return l.Method == "md5" || l.Method == "password" }) {
		return "md5"
	}
	return "scram-sha-256"
}

func (a *access) connectionType() string {
	if a.found.Settings["ssl"] == "on" && slices.ContainsFunc(a.rules, distinguishesTLS) {
		return "hostssl"
	}
	return "host"
}

// firstBlock returns the block for the first host of a cluster. Later hosts must be in one of the networks, because
// they log in with pgproxy's roles before they are members.
func (a *access) firstBlock(networks []netip.Prefix) string {
	monitor, replication := a.cfg.Monitor.User, a.cfg.Agent.Replication.User
	var own []string
	for _, network := range networks {
		for _, login := range []string{"replication " + replication, "postgres " + replication, "all " + monitor} {
			own = append(own, fmt.Sprintf("%s %s %s scram-sha-256", a.connectionType(), login, network))
		}
	}
	// The other rules were not written for these roles, and may admit them without a password.
	roles := "all,replication " + monitor + "," + replication
	return hbablock.New(own, a.memberTemplate(), ownHosts(a.cfg), []string{"host " + roles + " all reject", "local " + roles + " reject"})
}

// membersNote tells the operator whom the block admits.
const membersNote = "a program on a member's host can then log in to the server directly as any role, and always needs that role's password"

// blockStep returns the step that puts a block at the top of the server's file, in place of any lines of an earlier run.
func (a *access) blockStep(ctx context.Context, block string) (dialog.Step, error) {
	if err := checkEditable(ctx, a.server, a.file); err != nil {
		return dialog.Step{}, err
	}
	var details []string
	for line := range strings.Lines(block) {
		if !strings.HasPrefix(line, "#") {
			details = append(details, "  "+strings.TrimSpace(line))
		}
	}
	details = append(details, "each member's addresses get a line like the one marked \"member\", so that pgproxy can log in for its clients",
		membersNote)
	return dialog.Step{
		Title:   "Admit the hosts of the cluster at the top of " + a.file,
		Details: slices.Concat(details, a.exposureNotes()),
		Do: func(ctx context.Context) error {
			if err := a.checkUnchanged(); err != nil {
				return err
			}
			if err := a.server.Owner.EditFile(a.file, func(string) string { return block + a.own }); err != nil {
				return err
			}
			_, err := a.server.SQL(ctx, "postgres", "SELECT pg_reload_conf()")
			return err
		},
	}, nil
}

// checkEditable returns an error if the agent could not replace the server's HBA file.
func checkEditable(ctx context.Context, s *host.Server, file string) error {
	if dir := filepath.Dir(hostfs.Resolved(file)); hostfs.Exists(dir) && !s.Owner.CanWrite(ctx, dir) {
		return fmt.Errorf("pgproxy keeps the members' addresses in %s current, so the user %s must be able to write to %s", file, s.User, dir)
	}
	return nil
}

// exposureNotes names the rules of the server that have had no effect so far, and will have one.
func (a *access) exposureNotes() (notes []string) {
	if a.found.HBAEdited && a.text == a.own {
		notes = append(notes, "the file has been edited since the server last read it; those edits take effect too")
	}
	listens := a.found.Settings["listen_addresses"]
	if listens == "*" {
		return notes
	}
	for _, l := range a.rules {
		if admitsOtherHosts(l) {
			note := fmt.Sprintf("the server listens only on '%s' so far; %q will apply on all addresses", listens, member.PublicRule(l))
			if l.Method == "trust" {
				note = "WARNING: " + note + ", and asks for no password"
			}
			notes = append(notes, note)
		}
	}
	return notes
}
