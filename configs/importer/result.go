package importer

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/configs"
)

// The files beside pgproxy.yaml, which names them without a directory.
const (
	configFile      = "pgproxy.yaml"
	hbaFile         = "hba.conf"
	monitorFile     = "monitor.password"
	replicationFile = "repl.password"
	secretFile      = "secret"
	passwordsFile   = "passwords"
)

// monitorRole is the role of pgproxy's own queries.
const monitorRole = "pgproxy"

// ReplicationRole is the role of the agents. The old product's scripts often have a role repl: it keeps its password, so
// that its standbys go on, and so that there is a way back.
const ReplicationRole = "pgproxy_repl"

// result writes the files of all hosts.
func (t *translation) result() (*Result, error) {
	r := &Result{Product: t.product, This: t.this, Agents: t.agents}
	var shared []File
	secret := func(name string) string {
		content := t.Secret(name)
		shared = append(shared, File{Name: name, Data: []byte(content + "\n"), Secret: true})
		return content
	}
	t.doc.set("monitor.user", monitorRole, setting{}, "")
	t.doc.set("monitor.password_file", monitorFile, setting{}, "")
	own := []login{{monitorRole, secret(monitorFile)}}
	if t.agents {
		own = append(own, login{ReplicationRole, secret(replicationFile)})
	}
	r.Roles = File{Name: "roles.sql", Data: []byte(rolesSQL(own, t.known)), Secret: true}
	if len(t.hosts) > 1 {
		secret(secretFile)
	}
	if t.rules != nil {
		t.doc.set("auth.hba_file", hbaFile, setting{}, "")
		shared = append(shared, File{Name: hbaFile, Data: t.rules, Secret: true}) // it may have the password of a directory
		if passwords := t.passwords(); passwords != "" {
			t.doc.set("auth.password_file", passwordsFile, setting{}, "the servers' passwords of those who show none here")
			shared = append(shared, File{Name: passwordsFile, Data: []byte(passwords), Secret: true})
		}
	}
	if len(t.hosts) == 0 {
		t.hosts = []member{{}}
	}
	// A value that one file cannot have no other one can, so that all are the same but for what is the host's own.
	for _, host := range t.hosts {
		if err := t.dropRefused(host); err != nil {
			return nil, err
		}
	}
	r.Notes = t.notes
	for _, host := range t.hosts {
		text := t.preface(host) + t.whole(host).text() + t.epilogue()
		files := append([]File{{Name: configFile, Data: []byte(text)}}, shared...)
		r.Hosts = append(r.Hosts, Host{Name: host.name, Files: files})
	}
	return r, nil
}

// whole returns what all hosts have in common with what is the host's own.
func (t *translation) whole(host member) *document {
	d := &document{entries: append([]entry(nil), t.doc.entries...)}
	for _, e := range host.own {
		d.set(e.path, e.value, e.from, e.comment)
	}
	return d
}

// dropRefused takes out what package configs does not accept, and reports it.
func (t *translation) dropRefused(host member) error {
	for {
		f := configs.Parse(configFile, []byte(t.whole(host).text()))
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

// drop takes out the value that a fault is about, if it came from a file.
func (t *translation) drop(fault configs.Fault) bool {
	for i, e := range t.doc.entries {
		if e.path != fault.Path && !strings.HasPrefix(fault.Path, e.path+"[") || e.from.line == 0 {
			continue
		}
		t.note(Unsupported, e.from, fmt.Sprintf("%s: %s; its default holds", e.path, fault.Message))
		t.doc.entries = append(t.doc.entries[:i:i], t.doc.entries[i+1:]...)
		return true
	}
	return false
}

// preface is the head of a pgproxy.yaml.
func (t *translation) preface(host member) string {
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

// epilogue says in a pgproxy.yaml what has not got into it.
func (t *translation) epilogue() string {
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

// Group is notes of one verdict, with what they have in common.
type Group struct {
	Verdict Verdict
	Title   string
}

// Groups are those that a user reads: what is taken over stands in the file.
var Groups = []Group{
	{Unsupported, "Not supported, and what to do instead:"},
	{VerdictUnknown, "Unknown, and left out:"},
	{NotNeeded, "No longer needed:"},
}

// Of returns the group's notes. Settings with the same text are one note.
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

// nameOf returns the names in front of a value, without the number of a server or member.
func nameOf(setting string) string {
	name, _, _ := strings.Cut(setting, " = ")
	return strings.TrimRight(name, "0123456789")
}

// Short returns a note in one line.
func (n Note) Short() string {
	if n.Setting == "" {
		return n.Text
	}
	return n.Setting + ": " + n.Text
}
