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
	"internal/cluster":             {nil, "all components share these types, so they must not depend on any component"},
	"internal/postgres/pgwire":     {nil, "message framing is the lowest layer"},
	"internal":                     {nil, "shared packages must not depend on their users"},
	"internal/cluster/clustertest": {[]string{"internal/cluster"}, "it only builds cluster commands for tests"},
	"internal/cluster/diagnosis":   {[]string{"internal/cluster", "internal/cluster/planned", "internal/cluster/public"}, "findings follow from a snapshot alone, and every output displays them"},
	"internal/network/dialfault":   {[]string{"internal/cluster"}, "it only names the kind of a blockage"},
	"internal/hook":                {[]string{"internal/cluster"}, "it only reads the cluster state and proposes changes of the outbox"},
	"internal/outcome":             {[]string{"internal/cluster"}, "it reaches servers only through functions that the caller supplies"},
	"internal/patroni":             {[]string{"internal/cluster"}, "it only asks Patroni, and reports to the components that decide"},
	"internal/cluster/public":      {[]string{"internal/cluster"}, "it only makes copies of the cluster state and the reports"},
	"internal/postgres/pgwal":      {[]string{"internal/cluster"}, "it only needs WAL positions and timeline histories"},
	"watchdog/takeover":            {[]string{"internal/cluster"}, "its rules depend only on the cluster state and on what the caller has observed"},
	"internal/cluster/planned":     {[]string{"internal/cluster"}, "its rules depend only on the cluster state and on what the caller has observed"},
	"internal/postgres/keepalive":  {[]string{"internal/cluster/timing"}, "it only turns durations into server settings"},
	"internal/postgres/loginlog":   {[]string{"internal/host/exhaustion", "internal/logthrottle"}, "it only needs the interval between two log lines, and to explain a failed dial"},
	"internal/postgres/pgprobe":    {[]string{"internal/text/cleantext", "internal/postgres/pgwire"}, "it only needs to sanitize and recognize the error messages of servers"},
	"internal/cluster/readiness":   {[]string{"internal/cluster"}, "it only lists what a server needs, for the agent and the commands that set up a host"},
	"internal/postgres/signalsql":  {[]string{"internal/postgres/pgwire"}, "it only rewrites a statement and its errors"},
	"internal/network/halfopen":    {[]string{"internal/host/exhaustion", "internal/sleep"}, "it only counts and delays connections, within their share of the file descriptors"},
	"internal/postgres/claim":      {[]string{"internal/sleep"}, "it only needs to wait between two tries"},
	"internal/host/run":            {[]string{"internal/text/conceal"}, "it only needs to remove secrets from a command's output"},
	"internal/host/secretfile":     {[]string{"internal/joining/identity", "internal/text/textfile"}, "it only needs to decode a file and to recognize a key"},
	"internal/archtest":            {nil, "it parses the other packages instead of importing them"},
	"lb":                           {[]string{"internal/cluster"}, "a verdict depends only on the query string and on snapshots"},
	"lb/lbtest":                    {[]string{"lb"}, "it only builds test input for lb"},
	"health":                       {[]string{"internal/cluster", "internal/network/dialfault", "internal/postgres/pgwire"}, "health checks only observe; cmd/pgproxy connects them to the components that decide"},
	"failover":                     {[]string{"failover/internal/evidence", "internal/cluster", "internal/cluster/planned", "internal/patroni", "internal/postgres/pgwire"}, "sibling components are connected only in cmd/pgproxy"},
	"proxy":                        {[]string{"internal/cluster", "internal/outcome", "internal/postgres/pgwire", "lb", "proxy/..."}, "the data path uses the classifier directly, but health and failover only through its own interfaces"},
	"proxy/auth":                   {nil, "it contains only authentication rules and computations; its callers handle the protocol and the servers"},
	"proxy/admission":              {[]string{"internal/postgres/pgwire", "proxy/auth", "proxy/internal/departure"}, "admitting clients must not depend on sessions, servers or event loops"},
	"proxy/backend":                {[]string{"internal/cluster", "internal/postgres/pgwire", "lb", "proxy/auth", "proxy/internal/departure"}, "connecting to servers must not depend on pools, clients or event loops"},
	"proxy/console":                {[]string{"internal/postgres/pgwire"}, "it defines PgBouncer's commands and columns, and gets the rows from its caller"},
	"proxy/internal":               {nil, "the shared state of sessions must not depend on clients or event loops"},
	"proxy/internal/cancel":        {[]string{"internal/cluster", "proxy/admission", "proxy/backend", "proxy/pool"}, "it reaches sessions only through its own interface"},
	"proxy/internal/catalog":       {[]string{"internal/cluster", "lb", "proxy/backend", "proxy/internal/monotonic"}, "it reaches sessions only through its own interface"},
	"proxy/internal/consistency":   {[]string{"internal/cluster", "lb", "proxy/backend", "proxy/pool", "proxy/core", "proxy/internal/monotonic"}, "it only records writes and compares servers"},
	"proxy/internal/departure":     {[]string{"internal/postgres/pgwire"}, "every package with a queue uses it"},
	"proxy/internal/listen":        {[]string{"internal/cluster", "internal/postgres/pgwire", "proxy/backend", "proxy/core"}, "it reaches sessions only through its own interface"},
	"proxy/internal/prepare":       {[]string{"lb", "proxy/pool"}, "it only matches statements, and counts them and the constants that lb has found"},
	"proxy/internal/room":          {[]string{"lb", "proxy/auth", "proxy/backend", "proxy/pool", "proxy/internal/catalog"}, "it closes only connections that no session holds"},
	"proxy/internal/route":         {[]string{"proxy/auth", "proxy/pool"}, "it only matches names"},
	"proxy/internal/stats":         {[]string{"internal/cluster", "proxy/core"}, "it only counts"},
	"proxy/internal/upstream":      {[]string{"internal/cluster", "lb", "proxy/auth", "proxy/backend", "proxy/pool", "proxy/core", "proxy/internal/..."}, "a cluster must not depend on clients, event loops or other clusters"},
	"proxy/netpoll":                {nil, "event loops must not depend on their users"},
	"proxy/pool":                   {[]string{"internal/cluster", "internal/postgres/pgwire", "proxy/core", "proxy/internal/departure"}, "pools must not depend on clients, event loops or login; from package core they use only the values that describe a connection's state, to match connections to transactions"},
	"proxy/core":                   {[]string{"internal/cluster", "internal/postgres/pgwire", "lb"}, "package proxy drives the session core, never the reverse"},
	"internal/host/certfile":       {[]string{"internal/host/inputlimit"}, "it only needs to limit the size of the files that it reads"},
	"internal/postgres/pgupgrade":  {nil, "it only runs PostgreSQL's programs, and must not decide for the cluster"},
	"internal/host/volumes":        {[]string{"internal/host/atomicfile"}, "it only reads the tables of mounts, and replaces one file"},
	"internal/postgres/hbablock":   {[]string{"internal/host/atomicfile", "internal/host/inputlimit"}, "it only needs to read and replace one file"},
	"internal/network/hostnames":   {[]string{"internal/host/atomicfile", "internal/host/exhaustion", "internal/postgres/pgaddr"}, "it only resolves names, and replaces one file"},
	"internal/postgres/pgconf":     {[]string{"internal/host/inputlimit"}, "it only needs to limit the files that it reads"},
	"internal/joining/invite":      {[]string{"internal/host/exhaustion", "internal/joining/founding", "internal/host/inputlimit", "internal/postgres/pgconf", "internal/text/shellquote"}, "both ends of the join protocol use it, and it only needs to read files, to explain a failed dial and to quote a command line"},
	"internal/joining/identity":    {nil, "certificates are derived from the secret alone"},
	"internal/testing/await":       {[]string{"internal/testing/late"}, "it only repeats a check, and reports a missed time limit"},
	"internal/testing/late":        {nil, "it only marks errors as missed time limits"},
	"internal/testing/ledger":      {[]string{"internal/testing/late"}, "the client that judges lost rows must not depend on the code under test"},
	"internal/testing/build":       {nil, "it only runs the compiler"},
	"internal/testing/suitelock":   {nil, "it only locks a file"},
	"internal/testing/loops":       {nil, "it only reads an environment variable"},
	"internal/testing/noring":      {nil, "it only installs a system call filter"},
	"internal/testing/netlab":      {nil, "simulated hosts must not depend on the software that runs on them"},
	"internal/testing/pgserver":    {nil, "test servers must not depend on their users"},
	"internal/testing/pgtest":      {[]string{"internal/testing/await", "internal/testing/pgserver", "internal/postgres/pgwire", "internal/testing/pgtest/..."}, "test servers must not depend on the code under test"},
	"internal/testing/rig":         {[]string{"internal/testing/build", "internal/testing/clusterstatus", "internal/testing/loops", "internal/testing/suitelock", "internal/testing/await", "internal/testing/netlab", "internal/testing/pgserver", "internal/testing/slowdisk"}, "it runs the pgproxy binary, as users do"},
	"watchdog":                     {[]string{"internal/cluster", "internal/network/dialfault", "internal/joining/identity", "watchdog/takeover", "watchdog/lease"}, "sibling components are connected only in cmd/pgproxy"},
	"watchdog/lease":               {[]string{"internal/cluster"}, "leases are computed only from times that the caller passes in"},
	"watchdog/vip":                 {[]string{"internal/cluster"}, "it only configures the virtual IPs that its caller requests"},
	"failover/agent":               {[]string{"internal/cluster", "internal/postgres/pgupgrade", "internal/postgres/pgwire", "internal/cluster/readiness", "failover/agent/internal/...", "failover/drbd", "failover/agent/plan"}, "the agent manages one server according to the cluster state, and must not depend on leader election"},

	// The packages below the agent. No rule admits failover/agent, so none of them can name Agent.
	"failover/agent/internal":             {nil, "a package below the agent needs a rule that gives its layer"},
	"failover/agent/internal/datadir":     {[]string{"internal/cluster", agent + "disk"}, "it only needs the files and processes of a data directory"},
	"failover/agent/internal/autoconf":    {[]string{agent + "datadir", agent + "disk", agent + "query"}, "the writer of postgresql.auto.conf must not depend on its users"},
	"failover/agent/internal/local":       {[]string{"internal/cluster", "internal/postgres/pgupgrade", agent + "autoconf", agent + "datadir", agent + "disk", agent + "query"}, "the local server must not depend on the loop or the keepers that use it"},
	"failover/agent/internal/archive":     {belowKeepers, keepersApart},
	"failover/agent/internal/check":       {append([]string{"internal/postgres/pgwire", "internal/cluster/readiness"}, belowKeepers...), keepersApart},
	"failover/agent/internal/logical":     {belowKeepers, keepersApart},
	"failover/agent/internal/commits":     {belowKeepers, keepersApart},
	"failover/agent/internal/timelines":   {belowKeepers, keepersApart},
	"failover/agent/internal/stream":      {belowKeepers, keepersApart},
	"failover/agent/internal/orphans":     {belowKeepers, keepersApart},
	"failover/agent/internal/settings":    {belowKeepers, keepersApart},
	"failover/agent/internal/synchronous": {belowKeepers, keepersApart},
	"failover/agent/internal/update":      {belowKeepers, keepersApart},
	"failover/agent/internal/query":       {[]string{"internal/cluster"}, "it uses the connection that its caller passes in"},

	"failover/agent/plan":        {[]string{"internal/cluster"}, "the agent's next step follows from the cluster state and its own observations"},
	"failover/internal/evidence": {[]string{"internal/cluster"}, "a verdict depends only on the observations that the leader passes in"},
	"failover/drbd":              {nil, "it manages one DRBD disk according to the ownership record that its caller passes in"},
	"pcp":                        {[]string{"internal/cluster", "internal/cluster/diagnosis", "internal/joining/identity", "internal/postgres/pgupgrade", "internal/cluster/planned", "internal/cluster/public", "internal/cluster/readiness"}, "the operator API reaches other components only through its own interfaces"},
	"pcp/cli":                    {[]string{"pcp"}, "the command line is an ordinary client of the operator API"},
	"pcp/page":                   {[]string{"internal/cluster", "pcp", "pcp/cli"}, "the status page shows the same information as the status command"},
	"pcp/pgpool":                 {[]string{"internal/cluster", "pcp"}, "it only translates pgpool-II's PCP protocol into calls to package pcp"},
	"cmd/pgproxy-pcp":            {[]string{"pcp/cli"}, "the command line is an ordinary client of the operator API"},
	"configs":                    {[]string{"internal/cluster", "internal/hook", "internal/patroni", "lb", "health", "failover", "failover/agent", "failover/drbd", "watchdog", "watchdog/vip", "pcp", "proxy", "proxy/admission", "proxy/auth", "proxy/backend", "proxy/pool"}, "the configuration is composed of the components' own Config types"},
	"configs/importer":           {[]string{"configs", "proxy/auth"}, "it only has to produce files that configs and auth accept"},
	"cmd/pgproxy":                {[]string{"cmd/pgproxy/internal/...", "configs/...", "internal/cluster", "internal/cluster/diagnosis", "internal/joining/founding", "internal/hook", "internal/outcome", "internal/patroni", "internal/postgres/pgupgrade", "internal/postgres/pgwire", "internal/cluster/planned", "internal/cluster/readiness", "internal/joining/identity", "lb", "health", "failover", "failover/agent", "failover/drbd", "watchdog", "watchdog/vip", "pcp", "pcp/cli", "pcp/page", "pcp/pgpool", "proxy/..."}, "this is the only package that connects all components"},
	"cmd/pgproxy-demo":           {[]string{"internal/testing/...", "pcp"}, "it runs the pgproxy binary and queries it as an operator would"},
	"bench":                      {[]string{"internal/testing/await", "internal/testing/pgtest", "internal/testing/suitelock", "proxy/auth", "test/document"}, "the benchmark runs pgproxy as a binary, as users do; only its own clients use proxy/auth, to log in"},
	"test":                       {[]string{"..."}, "end-to-end tests may import any package"},

	"cmd/pgproxy/internal/redact": {[]string{"internal/cluster/public"}, "it only needs to recognize pgproxy's own phrases"},

	// The commands that change a host, and their layers. No rule admits a command, so none can import another.
	"cmd/pgproxy/internal/setup":           {append([]string{"cmd/pgproxy/internal/member", "failover", "failover/agent", "internal/cluster", "internal/cluster/readiness", "internal/joining/founding", "internal/joining/identity", "internal/postgres/pgwire", "pcp/cli", "proxy/admission", "proxy/auth", "proxy/backend", "watchdog", "watchdog/vip"}, belowCommands...), commandsApart},
	"cmd/pgproxy/internal/setup/leave":     {append([]string{"failover", "failover/agent", "internal/cluster/readiness", "internal/joining/founding"}, belowCommands...), commandsApart},
	"cmd/pgproxy/internal/setup/restore":   {append([]string{"failover/agent", "internal/cluster", "proxy"}, belowCommands...), commandsApart},
	"cmd/pgproxy/internal/setup/upgrade":   {append([]string{"internal/postgres/pgupgrade"}, belowCommands...), commandsApart},
	"cmd/pgproxy/internal/setup/host":      {[]string{setup + "dialog", setup + "hostfs", "cmd/pgproxy/internal/member", "configs", "failover", "failover/agent", "internal/cluster", "internal/cluster/readiness", "internal/postgres/pgupgrade", "pcp", "proxy"}, "the description of a host must not depend on the commands that change it"},
	"cmd/pgproxy/internal/setup/dialog":    {nil, "it shows and runs any plan, and knows nothing about clusters or servers"},
	"cmd/pgproxy/internal/setup/hostfs":    {nil, "whose rights apply to a path must follow from the file system alone"},
	"cmd/pgproxy/internal/setup/setuptest": {[]string{setup + "hostfs"}, "the tests of package host use it"},

	"internal/testing/clusterstatus": {nil, "it reads only the output of the command, as users do"},
}

// agent is the prefix of the packages below failover/agent.
const agent = "failover/agent/internal/"

// belowKeepers lists what the agent's keepers may import.
var belowKeepers = []string{
	"internal/cluster", "failover/agent/plan",
	agent + "local", agent + "autoconf", agent + "datadir", agent + "disk", agent + "query",
}

const keepersApart = "a keeper gets what it needs from the agent or from another keeper through its Deps"

// setup is the prefix of the packages below cmd/pgproxy/internal/setup.
const setup = "cmd/pgproxy/internal/setup/"

// belowCommands lists what every command that changes a host may import.
var belowCommands = []string{setup + "dialog", setup + "host", setup + "hostfs", "configs", "pcp"}

const commandsApart = "the commands that change a host share code only through the packages host, hostfs and dialog"

// shared lists small single-purpose packages that any package may import. They import no other package of the
// module unless the imports table allows it.
var shared = []string{
	"internal/host/atomicfile", "internal/cluster/cause", "internal/host/certfile", "internal/text/cleantext", "internal/text/conceal", "internal/host/exhaustion", "internal/network/halfopen", "internal/cluster/diskowner", "internal/postgres/libpq", "internal/logthrottle", "internal/text/manpage", "internal/notify", "internal/host/osuser", "internal/postgres/pgaddr", "internal/postgres/pgconf", "internal/postgres/pgdata", "internal/postgres/pgprobe", "internal/postgres/pgproc", "internal/postgres/pgwal", "internal/host/secretfile", "internal/text/shellquote", "internal/postgres/signalsql", "internal/postgres/sqlquote", "internal/text/textfile", "internal/network/unixsocket", "internal/host/volumes",
	"internal/postgres/claim", "internal/host/cpulimit", "internal/postgres/hbablock", "internal/network/hostnames", "internal/host/inputlimit", "internal/joining/invite", "internal/postgres/keepalive", "internal/postgres/loginlog", "internal/routing", "internal/sleep", "internal/host/run", "internal/host/suspend", "internal/cluster/timing", "internal/version",
}

// testOnly lists the test support packages outside test/. Binaries that run on database hosts must not link
// them. Test rigs are in internal/testing, and a helper that builds input for one package is next to that
// package.
var testOnly = []string{agent + "fakeproc", setup + "setuptest", "internal/cluster/clustertest", "internal/host/exhaustion/exhaustiontest", "internal/testing/...", "lb/lbtest"}

// laboratory is the only binary in cmd that does not run on database hosts.
const laboratory = "cmd/pgproxy-demo"

// testImports lists the packages that any _test.go file may import, in addition to those allowed for its
// directory.
var testImports = append([]string{"internal/cluster/diagnosis", "internal/postgres/pgwire", "internal/cluster/public", "test/document"}, testOnly...)

// wiringTests lists the test files that connect components as cmd/pgproxy does, with their additional imports. The
// cluster in virtual time cannot be below test/, because it replaces the watchdog's unexported network and disk.
var wiringTests = map[string][]string{"watchdog/virtual_host_test.go": {"failover", "internal/outcome", "pcp"}}

// pure lists the files that must not do I/O, read the clock or start goroutines, with the reason. All their
// input is passed in, so scripts and fuzzers can drive them.
var pure = map[string]string{
	"internal/cluster/*.go":            "Apply must give every member the same state",
	"internal/cluster/cause/*.go":      "Apply stores causes and their sentences",
	"internal/cluster/diagnosis/*.go":  "the same snapshot must give the same findings in every output",
	"internal/postgres/pgwire/*.go":    "framing is driven by sessions and by fuzzing",
	"internal/postgres/signalsql/*.go": "the classifier and the session core call it",
	"lb/*.go":                          "the same statement and snapshot must give the same verdict",
	"proxy/core/*.go":                  "the session core never blocks; its caller does the I/O",
	"failover/decide*.go":              "a decision must be repeatable from its inputs",
	"failover/internal/evidence/*.go":  "a verdict must be repeatable from its inputs",
	"internal/cluster/diskowner/*.go":  "every member must compute the same disk owner",
	"internal/cluster/readiness/*.go":  "its callers read the server, each in its own way",
	"internal/cluster/timing/*.go":     "all components must derive the same durations from a configuration",
	"internal/joining/founding/*.go":   "the drawn test must be able to supply every order of events",
	"internal/cluster/planned/*.go":    "every command and the leader must come to the same result",
	"watchdog/takeover/*.go":           "the simulation must be able to supply the time and the peers",
	"failover/drbd/next.go":            "the next step must depend only on the observed state",
	"failover/agent/plan/*.go":         "the agent's next step must be reproducible from its inputs",
	"watchdog/lease/*.go":              "the simulation must be able to supply the time",
	"proxy/auth/scram*.go":             "the SCRAM exchange only computes on the peer's messages",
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
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution|parser.ParseComments)
		if err != nil {
			return err
		}
		onlyForCoverage := len(file.Comments) > 0 && file.Comments[0].List[0].Text == "//go:build cover"
		all = append(all, &source{
			name: rel, dir: path.Dir(rel), test: strings.HasSuffix(rel, "_test.go") || onlyForCoverage, fset: fset, ast: file,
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
			t.Errorf("%s: the imports table has no rule for this directory", s.name)
			continue
		}
		may := slices.Concat(rule.may, shared)
		if slices.Contains(shared, s.dir) {
			may = rule.may
		}
		if s.test {
			may = slices.Concat(may, testImports, wiringTests[s.name])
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
		if strings.HasPrefix(s.dir, "cmd/") && s.dir != laboratory && !slices.Contains(testOnly, s.dir) && !slices.Contains(reached, s.dir) {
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
