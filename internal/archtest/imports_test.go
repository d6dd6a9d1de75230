package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	module = "github.com/pgproxy/pgproxy"
	root   = "../.." // module root, relative to this package
)

// imports lists, for each directory, the packages of this module that it may import. An unlisted directory
// follows the rule of its nearest listed ancestor. An entry that ends in "/..." includes subdirectories.
//
// Imports point downward, and sibling components never import each other. cmd/pgproxy connects them through
// interfaces that the consuming package declares.
var imports = map[string]struct {
	may []string
	why string
}{
	"internal/cluster":             {nil, "the nouns that everybody shares can know nobody"},
	"internal/pgwire":              {nil, "framing is below everything that has a meaning"},
	"internal":                     {nil, "what is shared knows nobody"},
	"internal/cluster/clustertest": {[]string{"internal/cluster"}, "it orders commands for tests"},
	"internal/outcome":             {[]string{"internal/cluster"}, "it observes by the functions that it is given"},
	"internal/public":              {[]string{"internal/cluster"}, "it copies the State and the reports"},
	"internal/pgprobe":             {[]string{"internal/cleantext"}, "it cleans the errors of servers where they enter"},
	"internal/archtest":            {nil, "it reads the others as text"},
	"lb":                           {[]string{"internal/cluster"}, "a verdict depends on the text and on snapshots only"},
	"lb/lbtest":                    {[]string{"lb"}, "it makes what lb is given"},
	"health":                       {[]string{"internal/cluster", "internal/pgwire"}, "probers observe; who decides by it is joined in cmd/pgproxy"},
	"failover":                     {[]string{"internal/cluster", "internal/pgwire"}, "siblings meet in cmd/pgproxy"},
	"proxy":                        {[]string{"internal/cluster", "internal/outcome", "internal/pgwire", "lb", "proxy/..."}, "the data path knows the classifier and itself; health and failover are interfaces of its own"},
	"proxy/auth":                   {nil, "authentication is rules and arithmetic; the wire and the servers are proxy's"},
	"proxy/admission":              {[]string{"internal/pgwire", "proxy/auth"}, "who lets clients in knows neither their sessions, nor servers, nor event loops"},
	"proxy/backend":                {[]string{"internal/cluster", "internal/pgwire", "lb", "proxy/auth"}, "who connects to servers knows neither pools, nor clients, nor event loops"},
	"proxy/console":                {[]string{"internal/pgwire"}, "it knows PgBouncer's commands and columns, and asks for the rows"},
	"proxy/netpoll":                {nil, "event loops know nothing of whom they serve"},
	"proxy/pool":                   {[]string{"internal/cluster", "internal/pgwire", "proxy/session"}, "pools know neither clients, nor event loops, nor how to log in; of package session they have the values alone that say what is left in a connection and whom it suits, and compare them for each transaction"},
	"proxy/session":                {[]string{"internal/cluster", "internal/pgwire", "lb"}, "the session core is driven by proxy, never the other way round"},
	"internal/certfile":            {[]string{"internal/inputlimit"}, "it reads files of bounded size, and knows nobody else"},
	"internal/identity":            {nil, "certificates are made of the secret and nothing else"},
	"internal/testing/late":        {nil, "it is a mark on errors"},
	"internal/testing/noring":      {nil, "it is a filter of system calls"},
	"internal/testing/netlab":      {nil, "hosts know nothing of what runs on them"},
	"internal/testing/pgserver":    {nil, "servers know nothing of what they are for"},
	"internal/testing/pgtest":      {[]string{"internal/testing/pgserver", "internal/pgwire", "internal/testing/pgtest/..."}, "servers for tests must not depend on what they test"},
	"internal/testing/rig":         {[]string{"internal/testing/netlab", "internal/testing/pgserver"}, "what it runs is the built program, as users run it"},
	"watchdog":                     {[]string{"internal/cluster", "internal/identity", "watchdog/lease"}, "siblings meet in cmd/pgproxy"},
	"watchdog/lease":               {[]string{"internal/cluster"}, "leases are arithmetic on instants that are handed in"},
	"watchdog/vip":                 {[]string{"internal/cluster"}, "it holds the addresses that it is told to hold"},
	"failover/agent":               {[]string{"internal/cluster", "internal/pgwire", "failover/drbd"}, "it controls one server by what the state says; who leads is not its business"},
	"failover/drbd":                {nil, "it keeps one disk by what it is told of the record"},
	"pcp":                          {[]string{"internal/cluster", "internal/identity", "internal/public"}, "the operator's API; what it serves are interfaces of its own"},
	"pcp/console":                  {[]string{"pcp"}, "the command line is a client like any other"},
	"pcp/page":                     {[]string{"internal/cluster", "pcp", "pcp/console"}, "it says what the command status says"},
	"pcp/pgpool":                   {[]string{"internal/cluster", "pcp"}, "another protocol for the same operators, who ask and order through pcp"},
	"cmd/pgproxy-pcp":              {[]string{"pcp/console"}, "the command line is a client like any other"},
	"configs":                      {[]string{"internal/cluster", "lb", "health", "failover", "failover/agent", "failover/drbd", "watchdog", "watchdog/vip", "pcp", "proxy", "proxy/admission", "proxy/auth", "proxy/backend", "proxy/pool"}, "the tree is made of the parts' own Config types"},
	"configs/importer":             {[]string{"configs", "proxy/auth"}, "it makes a file that configs and auth accept, and knows no other part"},
	"cmd/pgproxy":                  {[]string{"configs/...", "internal/cluster", "internal/outcome", "internal/pgwire", "internal/identity", "lb", "health", "failover", "failover/agent", "failover/drbd", "watchdog", "watchdog/vip", "pcp", "pcp/console", "pcp/page", "pcp/pgpool", "proxy/..."}, "the only place that knows every part"},
	"cmd/pgproxy-demo":             {[]string{"internal/testing/...", "pcp"}, "it runs the built program, and asks it as an operator does"},
	"bench":                        {[]string{"internal/testing/pgtest", "test/document"}, "what is measured is run as a user runs it: as a program"},
	"test":                         {[]string{"..."}, "whole-program tests may know everything"},
}

// shared lists small single-purpose packages that any package may import. They import no other package of the
// module unless the imports table allows it.
var shared = []string{
	"internal/certfile", "internal/cleantext", "internal/exhaustion", "internal/halfopen", "internal/diskowner", "internal/libpq", "internal/logthrottle", "internal/manpage", "internal/notify", "internal/osuser", "internal/pgaddr", "internal/pgprobe", "internal/pgproc", "internal/secretfile", "internal/shellquote", "internal/sqlquote", "internal/textfile", "internal/unixsocket",
	"internal/inputlimit", "internal/version",
}

// testOnly lists the test support packages outside test/. Binaries that run on database hosts must not link
// them. Test rigs are in internal/testing, and a helper that builds input for one package is next to that
// package.
var testOnly = []string{"internal/cluster/clustertest", "internal/exhaustion/exhaustiontest", "internal/testing/...", "lb/lbtest"}

// laboratory is the only binary in cmd that does not run on database hosts.
const laboratory = "cmd/pgproxy-demo"

// testImports lists the packages that any _test.go file may import, in addition to those allowed for its
// directory.
var testImports = append([]string{"internal/pgwire", "test/document"}, testOnly...)

// pure lists the files that must not do I/O, read the clock or start goroutines, with the reason. All their
// input is passed in, so scripts and fuzzers can drive them.
var pure = map[string]string{
	"internal/cluster/*.go":   "Apply must give every member the same state",
	"internal/pgwire/*.go":    "framing is driven by sessions and by fuzzing",
	"lb/*.go":                 "the same statement and snapshot must give the same verdict",
	"proxy/session/*.go":      "the session core never blocks; drivers move its bytes",
	"failover/decide*.go":     "a decision must be repeatable from its inputs",
	"failover/decide/*.go":    "a decision must be repeatable from its inputs",
	"internal/diskowner/*.go": "the record must be the same on every member",
	"failover/drbd/next.go":   "what is missing must follow from what is seen",
	"failover/agent/next*.go": "what an agent does next must be repeatable from what it sees",
	"watchdog/lease/*.go":     "the simulation gives it the instants",
	"proxy/auth/scram*.go":    "the exchange is arithmetic on what the peer sent",
}

// impure lists the imports that pure files must not use. net/netip and log/slog are allowed, because they are
// used only to describe values.
var impure = []string{
	"net", "net/http", "os", "os/exec", "os/signal", "syscall", "io/ioutil", "log",
	"database/sql", "math/rand", "math/rand/v2", "testing/synctest",
}

// clocks lists the functions of package time that read the clock or wait.
var clocks = []string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker"}

type source struct {
	name string // slash-separated, relative to the module's root
	dir  string
	test bool
	fset *token.FileSet
	ast  *ast.File
}

// position returns the file and line of n, with the path relative to the module root.
func (s *source) position(n ast.Node) string {
	return s.name + ":" + strconv.Itoa(s.fset.Position(n.Pos()).Line)
}

// sources parses every Go file of the module, regardless of build constraints. It skips nested modules (tools
// and cgo-only tests), to which the rules do not apply.
func sources(t *testing.T) []*source {
	t.Helper()
	var all []*source
	err := filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, name)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		if entry.IsDir() {
			if base := entry.Name(); rel != "." && (base[0] == '.' || base[0] == '_' || base == "testdata" || base == "node_modules") {
				return fs.SkipDir
			}
			if matches, _ := filepath.Glob(filepath.Join(name, "go.mod")); rel != "." && len(matches) > 0 {
				return fs.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(rel, ".go") {
			return nil
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		all = append(all, &source{
			name: rel, dir: path.Dir(rel), test: strings.HasSuffix(rel, "_test.go"), fset: fset, ast: file,
		})
		return nil
	})
	if err != nil {
		t.Fatalf("read the module's sources: %v", err)
	}
	if len(all) == 0 {
		t.Fatal("read the module's sources: none found")
	}
	return all
}

// covers reports whether rule matches pkg, either exactly or through a "/..." suffix.
func covers(rule, pkg string) bool {
	prefix, tree := strings.CutSuffix(rule, "...")
	if !tree {
		return rule == pkg
	}
	return pkg == strings.TrimSuffix(prefix, "/") || strings.HasPrefix(pkg, prefix)
}

func TestImportsPointDownward(t *testing.T) {
	for _, s := range sources(t) {
		dir := s.dir
		for dir != "." && imports[dir].why == "" {
			dir = path.Dir(dir)
		}
		rule, known := imports[dir]
		if !known {
			t.Errorf("%s: the table of imports says nothing about this folder", s.name)
			continue
		}
		may := slices.Concat(rule.may, shared)
		if slices.Contains(shared, s.dir) {
			may = rule.may
		}
		if s.test {
			may = slices.Concat(may, testImports)
		}
		for _, spec := range s.ast.Imports {
			imported, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				t.Fatalf("%s: %v", s.position(spec), err)
			}
			pkg, ours := strings.CutPrefix(imported, module+"/")
			if !ours || pkg == s.dir || slices.ContainsFunc(may, func(r string) bool { return covers(r, pkg) }) {
				continue
			}
			t.Errorf("%s: %s may not import %s: %s", s.position(spec), s.dir, pkg, rule.why)
		}
	}
}

// TestProductLinksNoTests checks that the binaries for database hosts do not import test packages, directly
// or indirectly.
func TestProductLinksNoTests(t *testing.T) {
	files := map[string][]*source{}
	var reached []string
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		files[s.dir] = append(files[s.dir], s)
		if strings.HasPrefix(s.dir, "cmd/") && s.dir != laboratory && !slices.Contains(reached, s.dir) {
			reached = append(reached, s.dir)
		}
	}
	for i := 0; i < len(reached); i++ {
		for _, s := range files[reached[i]] {
			for _, spec := range s.ast.Imports {
				imported, err := strconv.Unquote(spec.Path.Value)
				if err != nil {
					t.Fatalf("%s: %v", s.position(spec), err)
				}
				pkg, ours := strings.CutPrefix(imported, module+"/")
				if covers("testing/...", imported) || ours && slices.ContainsFunc(append(testOnly, "test/..."), func(rule string) bool { return covers(rule, pkg) }) {
					t.Errorf("%s: the product may not link %s, which is for tests", s.position(spec), imported)
				} else if ours && !slices.Contains(reached, pkg) {
					reached = append(reached, pkg)
				}
			}
		}
	}
}

func TestPureCoreStaysPure(t *testing.T) {
	for _, s := range sources(t) {
		why := pureBecause(t, s)
		if why == "" {
			continue
		}
		for _, spec := range s.ast.Imports {
			imported, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				t.Fatalf("%s: %v", s.position(spec), err)
			}
			if slices.Contains(impure, imported) {
				t.Errorf("%s: no %s here: %s", s.position(spec), imported, why)
			}
		}
		ast.Inspect(s.ast, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.GoStmt:
				t.Errorf("%s: no goroutine here: %s", s.position(n), why)
			case *ast.SelectorExpr:
				if pkg, ok := n.X.(*ast.Ident); ok && pkg.Name == "time" && slices.Contains(clocks, n.Sel.Name) {
					t.Errorf("%s: no clock here (time.%s): %s", s.position(n), n.Sel.Name, why)
				}
			}
			return true
		})
	}
}

// pureBecause returns the reason why the file must be pure, or "" if it need not be.
func pureBecause(t *testing.T, s *source) string {
	t.Helper()
	if s.test {
		return ""
	}
	for pattern, why := range pure {
		ok, err := path.Match(pattern, s.name)
		if err != nil {
			t.Fatalf("pattern %q: %v", pattern, err)
		}
		if ok {
			return why
		}
	}
	return ""
}
