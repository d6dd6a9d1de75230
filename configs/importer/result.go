package importer

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
)

// These are the names of the generated files. They all go into one directory, so pgproxy.yaml refers to the
// others by base name.
const (
	configFile      = "pgproxy.yaml"
	hbaFile         = "hba.conf"
	monitorFile     = "monitor.password"
	replicationFile = "repl.password"
	secretFile      = "secret"
	passwordsFile   = "passwords"
)

// monitorRole is the role that pgproxy uses for its own queries.
const monitorRole = "pgproxy"

// ReplicationRole is the role that the agents use for replication. It is not named repl, because the old
// product's scripts often use a role of that name. That role keeps its password, so the existing standbys
// keep streaming and the migration can be rolled back.
const ReplicationRole = "pgproxy_repl"

// result generates the output files of all hosts.
func (t *translation) result() (*Result, error) {
	r := &Result{Product: t.product, This: t.thisHost, Agents: t.useAgents}
	var shared []File
	secret := func(name string) string {
		content := t.Secret(name)
		shared = append(shared, File{Name: name, Data: []byte(content + "\n"), Secret: true})
		return content
	}
	t.doc.set("monitor.user", monitorRole, setting{}, "")
	t.doc.set("monitor.password_file", monitorFile, setting{}, "")
	own := []login{{monitorRole, secret(monitorFile)}}
	if t.useAgents {
		own = append(own, login{ReplicationRole, secret(replicationFile)})
	}
	r.Roles = File{Name: "roles.sql", Data: []byte(rolesSQL(own, t.knownLogins)), Secret: true}
	if len(t.hosts) > 1 {
		secret(secretFile)
	}
	if t.hba != nil {
		t.doc.set("auth.hba_file", hbaFile, setting{}, "")
		shared = append(shared, File{Name: hbaFile, Data: t.hba, Secret: true}) // may contain an LDAP password
		if passwords := t.passwords(); passwords != "" {
			t.doc.set("auth.password_file", passwordsFile, setting{}, "the servers' passwords of those who show none here")
			shared = append(shared, File{Name: passwordsFile, Data: []byte(passwords), Secret: true})
		}
	}
	if len(t.hosts) == 0 {
		t.hosts = []member{{}}
	}
	// A value that is rejected for one host is dropped for all hosts, so that the files differ only in their
	// host-specific entries.
	for _, host := range t.hosts {
		if err := t.dropRejected(host); err != nil {
			return nil, err
		}
	}
	r.Notes = t.notes
	for _, host := range t.hosts {
		text := t.header(host) + t.hostDocument(host).text() + t.footer()
		files := append([]File{{Name: configFile, Data: []byte(text)}}, shared...)
		r.Hosts = append(r.Hosts, Host{Name: host.name, Files: files})
	}
	return r, nil
}

// hostDocument returns the complete pgproxy.yaml of a host: the shared entries and the host's own.
func (t *translation) hostDocument(host member) *document {
	d := &document{entries: append([]entry(nil), t.doc.entries...)}
	for _, e := range host.entries {
		d.set(e.path, e.value, e.from, e.comment)
	}
	return d
}

// dropRejected removes the values that package configs rejects in the host's file, and adds a note for each.
// It returns an error if the file is still invalid after that.
func (t *translation) dropRejected(host member) error {
	for {
		f := configs.Parse(configFile, []byte(t.hostDocument(host).text()))
		if len(f.Faults) == 0 {
			return nil
		}
		dropped := false
		for _, fault := range f.Faults {
			dropped = t.drop(fault) || dropped
		}
		if !dropped {
			return fmt.Errorf("%s does not say enough for a pgproxy.yaml: %s", t.path, f.Faults.Error())
		}
	}
}

// drop removes the value that caused a validation error, and reports whether it did. It removes only values
// that came from a line of the input.
func (t *translation) drop(fault configs.Fault) bool {
	for i, e := range t.doc.entries {
		if e.path != fault.Path && !strings.HasPrefix(fault.Path, e.path+"[") || e.from.line == 0 {
			continue
		}
		t.addNote(Unsupported, e.from, fmt.Sprintf("%s: %s; its default holds", e.path, fault.Message))
		t.doc.entries = append(t.doc.entries[:i:i], t.doc.entries[i+1:]...)
		return true
	}
	return false
}

// header returns the comment at the top of a generated pgproxy.yaml.
func (t *translation) header(host member) string {
	var b strings.Builder
	of := ""
	if host.name != "" {
		of = " of " + host.name
	}
	writeComment(&b, "", fmt.Sprintf("The configuration%s, made by pgproxy import from %s of %s. What stands behind a value is the setting it comes from. "+
		"All that is left out has its default; the reference file explains every key.", of, filepath.Base(t.path), t.product))
	b.WriteString("\n")
	return b.String()
}

// footer returns the comment at the end of a generated pgproxy.yaml, which lists the settings that were not
// converted.
func (t *translation) footer() string {
	var b strings.Builder
	for _, group := range Groups {
		notes := group.Of(t.notes)
		if len(notes) == 0 {
			continue
		}
		fmt.Fprintf(&b, "# %s\n", group.Title)
		for _, n := range notes {
			writeComment(&b, "", "- "+n.Short())
		}
		b.WriteString("#\n")
	}
	return strings.TrimSuffix(b.String(), "#\n")
}

// Group is a section of the summary. It contains the notes that have one verdict.
type Group struct {
	Verdict Verdict
	Title   string
}

// Groups lists the sections of the summary in order. Converted settings have no section, because pgproxy.yaml
// shows them.
var Groups = []Group{
	{Unsupported, "Not supported, and what to do instead:"},
	{VerdictUnknown, "Unknown, and left out:"},
	{NotNeeded, "No longer needed:"},
}

// Of returns the notes that belong to the group. Except in the Unsupported group, notes with the same text
// are merged into one that lists all their parameter names.
func (g Group) Of(notes []Note) []Note {
	var all []Note
	byText := make(map[string]int)
	for _, n := range notes {
		if n.Verdict != g.Verdict {
			continue
		}
		if i, seen := byText[n.Text]; seen && g.Verdict != Unsupported {
			names := strings.Split(nameOf(all[i].Setting), ", ")
			if name := nameOf(n.Setting); !slices.Contains(names, name) {
				names = append(names, name)
			}
			all[i].Setting = strings.Join(names, ", ")
			continue
		}
		byText[n.Text] = len(all)
		all = append(all, n)
	}
	return all
}

// nameOf returns the name part of "name = value", without a trailing server or member number.
func nameOf(setting string) string {
	name, _, _ := strings.Cut(setting, " = ")
	return strings.TrimRight(name, "0123456789")
}

// Short formats the note as one line, without its file position.
func (n Note) Short() string {
	if n.Setting == "" {
		return n.Text
	}
	return n.Setting + ": " + n.Text
}
