package configs

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/parser"

	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
	"github.com/pgproxy/pgproxy/watchdog"
)

// File is a parsed configuration file, with its errors and the positions of its keys.
type File struct {
	Name string
	// Config is nil if the text exceeds a limit or could not be parsed as YAML. If Faults is not empty, use
	// it only to find further errors.
	Config   *Config
	Faults   Faults
	Warnings Faults
	// Overridden lists the keys of the file that the shared configuration overrides.
	Overridden []string

	shared    map[string]string   // see ParseShared
	positions map[string]position // position of each key and list item in the file, by path
	secrets   secrets

	// In a view that EachCluster has created, whole is the file, and entry is the path of the named cluster in it.
	whole   *File
	cluster string
	entry   string
}

// position is a line and column in the file. Both start at 1.
type position struct{ line, column int }

// Parse parses and validates a configuration and fills in the defaults. name is the path of the file. It
// prefixes every message, and relative paths are resolved against its directory.
func Parse(name string, data []byte) *File { return ParseShared(name, data, nil) }

// ParseShared is like Parse, but lays the values of the shared configuration over the top-level sections. It ignores
// the PostgreSQL settings among them.
func ParseShared(name string, data []byte, shared map[string]string) *File {
	f := &File{Name: name, shared: shared, positions: make(map[string]position)}
	if len(data) > inputlimit.MaxFile {
		f.Faults = Faults{{File: name, Message: fmt.Sprintf("the file is longer than %d bytes", inputlimit.MaxFile)}}
		return f
	}
	data = []byte(textfile.Decode(data))
	tokens, exceeded := tokenize(name, data)
	if exceeded != nil {
		f.Faults = Faults{*exceeded}
		return f
	}
	f.secrets = findSecrets(string(data))
	// Duplicate keys are allowed here because the decoder reports them, all at once.
	doc, err := parser.Parse(tokens, 0, parser.AllowDuplicateMapKey())
	if err != nil {
		f.Faults = Faults{f.syntaxFault(err)}
		return f
	}
	f.Config = Default()
	d := decoder{file: f, faulty: make(map[string]bool)}
	d.document(doc, f.Config)
	f.resolvePaths()
	patterns := new(inputlimit.Patterns)
	f.validate(patterns, d.failed)
	f.EachCluster(func(view *File) {
		if _, own := f.positions[view.entry+".auth.hba_file"]; own {
			view.Config.Auth.SharedRules = ""
		}
		_, view.Config.Auth.NetworksOfEntry = f.positions[view.entry+".auth.networks"]
		view.resolvePaths()
		view.validate(patterns, func(path string) bool { return d.failed(view.entry + "." + path) })
	})
	return f
}

// validate checks the values of a file, or of the view of one cluster. failed reports whether the value at a
// path could not be decoded.
func (f *File) validate(patterns *inputlimit.Patterns, failed func(path string) bool) {
	v := validator{Config: f.Config, patterns: patterns, warning: f.AddWarning, fault: func(path, format string, args ...any) {
		// Skip values that failed to decode, because they were already reported and hold only the default.
		// Also skip duplicates, which occur because the hosts of one backend entry share keys.
		if !f.Faults.full() && !failed(path) && !slices.Contains(f.Faults, f.faultAt(path, format, args...)) {
			f.AddFault(path, format, args...)
		}
	}}
	f.setPatroniDefaults()
	v.origins = v.expandHosts()
	if f.whole != nil {
		v.unmanaged()
	}
	v.validate()
	f.addWarnings(v.origins)
}

// AddFault records an error for the key at path. If the file does not contain that key, the error gets the
// position of the nearest enclosing key.
func (f *File) AddFault(path, format string, args ...any) {
	if f.whole != nil {
		f.addForCluster(&f.whole.Faults, path, format, args...)
	} else if !f.Faults.full() {
		f.Faults.add(f.faultAt(path, format, args...))
	}
}

// AddWarning is like AddFault, but records a warning.
func (f *File) AddWarning(path, format string, args ...any) {
	if f.whole != nil {
		f.addForCluster(&f.whole.Warnings, path, format, args...)
	} else if !f.Warnings.full() {
		f.Warnings.add(f.faultAt(path, format, args...))
	}
}

func (f *File) faultAt(path, format string, args ...any) Fault {
	message := inputlimit.Shorten(f.secrets.sprintf(path, format, args...))
	if f.isShared(path) {
		return Fault{File: sharedName, Path: path, Message: message}
	}
	p := f.position(path)
	return Fault{File: f.Name, Line: p.line, Column: p.column, Path: path, Message: message}
}

func (f *File) position(path string) position {
	for ; path != ""; path = parent(path) {
		if p, ok := f.positions[path]; ok {
			return p
		}
	}
	return position{1, 1}
}

// parent removes the last element of path. For example, the parent of "backends[1].name" is "backends[1]",
// whose parent is "backends".
func parent(path string) string { return path[:max(strings.LastIndexAny(path, ".["), 0)] }

// resolvePaths makes the relative paths in the configuration absolute, based on the directory of the file.
func (f *File) resolvePaths() {
	base, err := filepath.Abs(filepath.Dir(f.Name))
	if err != nil {
		// The working directory no longer exists. Relative paths stay as they are and fail when they are
		// opened.
		return
	}
	for _, p := range f.Config.files() {
		if *p != "" && !filepath.IsAbs(*p) {
			*p = filepath.Join(base, *p)
		}
	}
}

// addWarnings adds warnings for settings that are valid but have no effect or are risky.
func (f *File) addWarnings(from origins) {
	c := f.Config
	if c.Witness() && len(c.VIP) > 0 {
		f.AddWarning("vip", "this member is a witness and never holds a virtual IP; the section is ignored")
	}
	if c.BackendTLS.Mode == backend.SSLPrefer && c.BackendTLS.CAFile != "" {
		f.AddWarning("backend_tls.ca_file", "in mode prefer, a certificate that fails this check leads to a connection without TLS; use verify-ca")
	}
	if !c.hasPCPSecret() && c.PCP.Listen != "" && c.PCP.Listen != pcp.Default().Listen {
		f.AddWarning(pcpListen, "is ignored: it requires watchdog.secret_file or pcp.token_file")
	}
	c.eachPortConflict(func(l, other Listener) {
		if l.Key == pcpListen {
			f.AddWarning(l.Key, "the port is already used by %s (%s)", other.Key, other.Address)
		}
	})
	managed := slices.ContainsFunc(c.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" })
	complete := c.Watchdog != nil && !c.Partial()
	if complete && c.Failover.Mode == failover.ModeManaged && !managed {
		f.AddWarning("failover.mode", "no backend has an agent, so managed behaves like external: pgproxy follows a promotion but never performs one")
	}
	own := slices.IndexFunc(c.Backends, func(b proxy.BackendConfig) bool { return b.Agent != "" && b.Agent == c.Name })
	if own >= 0 && c.Agent == nil && c.Failover.Mode == failover.ModeManaged {
		f.AddWarning(from.path(own, "agent"), "this member, %q, has no agent section, so the server is not managed", c.Name)
	}
	for i, b := range c.Backends { // only a warning, because a new host's server is listed before the host joins
		if b.Agent != "" && complete && len(c.Watchdog.Members) > 0 && !isMember(c.Watchdog.Members, b.Agent) {
			f.AddWarning(from.path(i, "agent"), "%q is not in watchdog.members; the server is not managed until that host becomes a member", b.Agent)
		}
	}
	if complete && len(c.Watchdog.Members) == 2 && (c.Watchdog.TwoHosts == watchdog.TwoHostsWait || !c.ListsTwoHosts()) {
		f.AddWarning("watchdog.members", "with two members, an unplanned loss of either one stops writes; add a witness, or see watchdog.two_hosts")
	}
}

// quotedText matches the part of a parser's message that repeats text of the file.
var quotedText = regexp.MustCompile(`:? ?"(?:[^"\\]|\\.)*"`)

// syntaxFault converts a parser error to a Fault. It does not use the parser's full text, which is formatted
// for a terminal and quotes lines of the file.
func (f *File) syntaxFault(err error) Fault {
	fault := Fault{File: f.Name, Line: 1, Column: 1, Message: "invalid YAML"}
	var e yaml.Error
	if !errors.As(err, &e) {
		return fault
	}
	fault.Message = quotedText.ReplaceAllString(e.GetMessage(), "")
	if tk := e.GetToken(); tk != nil && tk.Position != nil {
		fault.Line, fault.Column = tk.Position.Line, tk.Position.Column
		// Some parser messages quote a character, which could be part of a secret.
		if _, ok := f.secrets.from[fault.Line]; ok {
			fault.Message = "invalid YAML in a line that may contain a secret; put secrets in separate files"
		}
		if strings.Contains(tk.Value, "\u00a0") {
			fault.Message = "found a non-breaking space, perhaps copied from a web page; replace it with an ordinary space"
		}
	}
	if strings.Contains(e.GetMessage(), "'\t'") {
		fault.Message = "tabs are not allowed for indentation; use spaces"
	}
	return fault
}
