package cli

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

// mainEnv makes the test binary run as pgproxy-pcp.
const mainEnv = "PGPROXY_PCP_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(mainEnv) != "" {
		os.Exit(Main("pgproxy-pcp", ""))
	}
	time.Local = time.UTC
	goleak.VerifyTestMain(m)
}

// fakeAPI is an operator API server with fixed handlers, keyed by method and path.
type fakeAPI map[string]http.HandlerFunc

// serve serves the API on a Unix socket until the test ends.
func (a fakeAPI) serve(t *testing.T) (socket string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "pcp")
	if err != nil {
		t.Fatal(err)
	}
	socket = filepath.Join(dir, "s")
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: a, ReadHeaderTimeout: time.Minute}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = server.Serve(l)
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-ended
		_ = os.RemoveAll(dir)
	})
	return socket
}

func (a fakeAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if h := a[r.Method+" "+r.URL.RequestURI()]; h != nil {
		h(w, r)
		return
	}
	if r.URL.Path == "/v1/clusters" { // the commands ask before each query
		respondWith(`[]`)(w, r)
		return
	}
	http.Error(w, `{"error":"unknown request `+r.Method+" "+r.URL.RequestURI()+`"}`, http.StatusNotFound)
}

// respondWith returns a handler that writes and flushes the given lines.
func respondWith(lines ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		for _, l := range lines {
			_, _ = io.WriteString(w, l+"\n")
			_ = http.NewResponseController(w).Flush()
		}
	}
}

// respondError returns a handler that responds with an error.
func respondError(text string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"error":"`+text+`"}`, http.StatusConflict)
	}
}

// expectBody returns a handler that responds with done if the request has the given body.
func expectBody(body, done string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		got, err := io.ReadAll(r.Body)
		if err != nil || string(got) != body {
			http.Error(w, fmt.Sprintf(`{"error":"body %q, %v"}`, got, err), http.StatusBadRequest)
			return
		}
		respondWith(`{"done":"`+done+`"}`)(w, r)
	}
}

// operate runs a command line in the test process.
func operate(ctx context.Context, args ...string) (status int, stdout, stderr string) {
	var out, errOut bytes.Buffer
	status = run(ctx, "pgproxy-pcp", "", args, &out, &errOut)
	return status, out.String(), errOut.String()
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s:\n%s\nwant:\n%s", name, got, want)
	}
}

func TestUsage(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"SHOW", "pools"}, `unknown command "SHOW"; pgproxy equivalent: separate commands, such as pools or sessions`},
		{[]string{"frobnicate"}, `unknown command "frobnicate"; see pgproxy-pcp --help`},
		{[]string{"nodse"}, `unknown command "nodse"; did you mean nodes?`},
		{[]string{"--frobnicate"}, "unknown flag: --frobnicate; see pgproxy-pcp --help"},
		{[]string{"nodes", "h1"}, `unexpected argument "h1"; see pgproxy-pcp nodes --help`},
		{[]string{"nodes", "-o", "xml"}, `invalid output format "xml": use table or json`},
		{[]string{"attach"}, "NODE is missing; see pgproxy-pcp attach --help"},
		{[]string{"detach", "h1", "h2"}, `unexpected argument "h2"; see pgproxy-pcp detach --help`},
		{[]string{"promote"}, "NODE is missing; see pgproxy-pcp promote --help"},
		{[]string{"recover"}, "NODE is missing; see pgproxy-pcp recover --help"},
		{[]string{"failover", "h2"}, `invalid argument "h2": use on or off; to change the primary, use promote NODE`},
		{[]string{"pcp_log_rotate"}, `unknown command "pcp_log_rotate"; pgproxy equivalent: none, because the log goes to standard error`},
		{[]string{"node_count"}, `unknown command "node_count"; pgproxy equivalent: nodes`},
		{[]string{"-p", "9898", "-U", "postgres", "nodes"}, "unknown shorthand flag: 'p' in -p; use --host and --port to select a member; no user name is needed"},
		{[]string{"watchdog", "ad", "h4"}, `unexpected argument "ad"; see pgproxy-pcp watchdog --help`},
		{[]string{"watchdog", "add", "h4"}, "ADDRESS is missing; see pgproxy-pcp watchdog add --help"},
		{[]string{"watchdog", "remove"}, "NAME is missing; see pgproxy-pcp watchdog remove --help"},
		{[]string{"vip"}, "usage: vip move ADDRESS MEMBER; pgproxy watchdog shows which member holds each virtual IP"},
		{[]string{"vip", "move", "10.77.0.100"}, "MEMBER is missing; see pgproxy-pcp vip move --help"},
		{[]string{"kill", "-1"}, "unknown shorthand flag: '1' in -1; see pgproxy-pcp kill --help"},
		{[]string{"kill", "alice"}, `"alice" is not a session ID; see pgproxy sessions`},
		{[]string{"--socket", "x", "--host", "h1", "nodes"}, "--socket cannot be combined with --host or --port"},
		{[]string{"--socket", "", "nodes"}, "--host and --socket must not be empty"},
		{[]string{"--host", "", "nodes"}, "--host and --socket must not be empty"},
		{[]string{"--port", "70000", "nodes"}, "invalid port 70000: must be 1 to 65535"},
		{[]string{"--token-file", "x", "nodes"}, "--secret-file and --token-file require --host or --port"},
		{[]string{"--host", "h1", "--secret-file", "x", "--token-file", "y", "nodes"}, "--secret-file cannot be combined with --token-file"},
		{[]string{"pause", "h1"}, `unexpected argument "h1"; see pgproxy-pcp pause --help`},
	} {
		status, stdout, stderr := operate(t.Context(), tt.args...)
		if status != exitUsage || stdout != "" || stderr != "pgproxy-pcp: "+tt.want+"\n" {
			t.Errorf("%q: status %d, stdout %q, stderr %q; want 2, nothing and %q", tt.args, status, stdout, stderr, tt.want)
		}
	}
}

// TestHelp checks that every command has a help text that fits 100 columns.
func TestHelp(t *testing.T) {
	root := newRootCommand("pgproxy-pcp", "", io.Discard)
	all := append(root.Commands(), root)
	for i := 0; i < len(all); i++ {
		if all[i] != root {
			all = append(all, all[i].Commands()...)
		}
	}
	if len(all) < 17 {
		t.Errorf("%d commands", len(all))
	}
	for _, cmd := range all {
		for _, l := range strings.Split(cmd.Long+"\n"+cmd.Example+"\n"+cmd.Short, "\n") {
			if len(l) > 100 {
				t.Errorf("%s: a line of its help has %d columns: %s", cmd.CommandPath(), len(l), l)
			}
		}
		if cmd.Short == "" {
			t.Errorf("%s has no help", cmd.CommandPath())
		}
		if usage := cmd.UsageString(); strings.Contains(usage, "[=true") {
			t.Errorf("the help of %s is\n%s\nwant no value after a switch", cmd.CommandPath(), usage)
		}
	}
	status, stdout, stderr := operate(t.Context(), "recover", "--help")
	if status != exitOK || stderr != "" || !strings.Contains(stdout, "pg_basebackup") {
		t.Errorf("status %d, %q, %q", status, stdout, stderr)
	}
}

func TestOrders(t *testing.T) {
	socket := fakeAPI{
		"POST /v1/attach":          expectBody(`{"node":"h2"}`, "attached"),
		"POST /v1/detach":          expectBody(`{"node":"h2"}`, "detached"),
		"POST /v1/promote":         expectBody(`{"node":"h2"}`, "promoted"),
		"POST /v1/recover":         expectBody(`{"node":"h2","in_place":true}`, "recovered"),
		"POST /v1/failover":        expectBody(`{"on":false}`, "off"),
		"POST /v1/watchdog/add":    expectBody(`{"name":"h4","address":"h4:9000","witness":true}`, "added"),
		"POST /v1/watchdog/remove": expectBody(`{"name":"h4"}`, "removed"),
		"POST /v1/vip/move":        expectBody(`{"address":"10.77.0.100","member":"h2"}`, "moved"),
		"POST /v1/pause":           expectBody(`{"wait_seconds":90}`, "paused"),
		"POST /v1/resume":          expectBody(`{}`, "resumed"),
		"POST /v1/reload":          expectBody(`{}`, "reloaded"),
		"POST /v1/kill":            expectBody(`{"session":7}`, "killed"),
		"POST /v1/stop":            expectBody(`{}`, "stopped"),
	}.serve(t)
	for want, args := range map[string]string{
		"attached": "attach h2", "detached": "detach h2", "promoted": "promote h2", "recovered": "recover h2 --in-place",
		"off": "failover off", "added": "watchdog add h4 h4:9000 --witness", "removed": "watchdog remove h4",
		"moved": "vip move 10.77.0.100 h2", "killed": "kill 7", "paused": "pause --wait 90s", "resumed": "resume", "reloaded": "reload", "stopped": "stop",
	} {
		line := append([]string{"--socket", socket}, strings.Fields(args)...)
		if status, stdout, stderr := operate(t.Context(), line...); status != exitOK || stdout != want+"\n" || stderr != "" {
			t.Errorf("%s: status %d, %q, %q", args, status, stdout, stderr)
		}
		line = append(line, "-o", "json")
		if status, stdout, stderr := operate(t.Context(), line...); status != exitOK || stdout != `{"done":"`+want+`"}`+"\n" || stderr != "" {
			t.Errorf("%s as JSON: status %d, %q, %q", args, status, stdout, stderr)
		}
	}
}

// TestEventsTest checks that "events test" sends a test event, unless it is the name of a server.
func TestEventsTest(t *testing.T) {
	for _, tt := range []struct{ node, args, want string }{
		{"h1", "events test", "delivered"},
		{"test", "events test", "is up"},
		{"test", "events --test", "delivered"},
		{"h1", "events test -n 1", "is up"},
		{"h1", "events --test h1", "cannot be combined"},
	} {
		socket := fakeAPI{
			"GET /v1/nodes":        respondWith(`[{"name":"` + tt.node + `"}]`),
			"GET /v1/events":       respondWith(`[{"backend":"test","kind":"status","text":"is up"}]`),
			"POST /v1/events/test": expectBody(`{}`, "delivered"),
		}.serve(t)
		_, stdout, stderr := operate(t.Context(), append([]string{"--socket", socket}, strings.Fields(tt.args)...)...)
		if !strings.Contains(stdout+stderr, tt.want) {
			t.Errorf("%s with the server %s prints %q, want %q", tt.args, tt.node, stdout+stderr, tt.want)
		}
	}
}

// TestPgpoolWords checks that the names of pgpool-II's tools and its node numbers work as they do in
// pgpool-II.
func TestPgpoolWords(t *testing.T) {
	socket := fakeAPI{
		"GET /v1/nodes":   respondWith(`[{"name":"h1"},{"name":"h2"}]`),
		"POST /v1/attach": expectBody(`{"node":"h2"}`, "attached"),
		"POST /v1/reload": expectBody(`{}`, "reloaded"),
	}.serve(t)
	for args, want := range map[string]string{
		"attach_node 1": "attached", "pcp_attach_node -n 1": "attached", "attach_node h2": "attached", "pcp_reload_config": "reloaded",
		"node_info 1": "h2 ", "pcp_node_info --node-id=1": "h2 ", "node_info": "h1 ",
	} {
		status, stdout, stderr := operate(t.Context(), append([]string{"--socket", socket}, strings.Fields(args)...)...)
		if status != exitOK || !strings.Contains(stdout, want) || strings.Contains(stdout, "h1 ") != (args == "node_info") {
			t.Errorf("%s: status %d, %q, %q", args, status, stdout, stderr)
		}
	}
	if status, _, stderr := operate(t.Context(), "--socket", socket, "detach_node", "2"); status != exitUsage || !strings.Contains(stderr, `unknown node "2"; use a number from 0 to 1`) {
		t.Errorf("a node that is not there: status %d, %q", status, stderr)
	}
}

// TestProfile checks that the profile is written to the file and the result message to standard output.
func TestProfile(t *testing.T) {
	socket := fakeAPI{"POST /v1/profile": func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); string(body) == `{"seconds":2.5}` {
			respondWith(`{"item":"cHByb2Y="}`, `{"done":"profiled"}`)(w, r)
		}
	}}.serve(t)
	file := filepath.Join(t.TempDir(), "cpu.pprof")
	status, stdout, stderr := operate(t.Context(), "--socket", socket, "profile", "--for", "2500ms", file)
	if status != exitOK || stdout != "profiled\n" || stderr != "" {
		t.Errorf("status %d, %q, %q", status, stdout, stderr)
	}
	if content, err := os.ReadFile(file); err != nil || string(content) != "pprof" {
		t.Errorf("%q, %v", content, err)
	}
	if status, _, stderr := operate(t.Context(), "--socket", socket, "profile", "--for", "0s", file); status != exitUsage || !strings.Contains(stderr, "not positive") {
		t.Errorf("status %d, %q", status, stderr)
	}
}

// TestFailures checks that a failure prints one line on standard error, nothing on standard output, and exits
// with 1.
func TestFailures(t *testing.T) {
	socket := fakeAPI{
		"POST /v1/detach":     respondError(`h1 is the primary`),
		"POST /v1/attach":     respondError(`two\nlines`),
		"POST /v1/recover":    respondWith(`{"error":"the rebuild of h2 failed: no space left on device"}`),
		"POST /v1/promote":    respondWith(`{}`),
		"GET /v1/health":      respondWith(`<html>`),
		"GET /v1/events":      respondWith(`[{"backend":"old","text":"removed"}]`),
		"GET /v1/nodes":       respondWith(`[{"name":"h1"},{"name":"h2"}]`),
		"GET /v1/pools?all=1": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) },
	}.serve(t)
	for _, tt := range []struct{ args, want string }{
		{"detach h1", "h1 is the primary"},
		{"attach h1", "two lines"},
		{"recover h2", "the rebuild of h2 failed: no space left on device"},
		{"promote h2", "the connection to pgproxy was lost: the switchover continues if it had started; see pgproxy events --follow"},
		{"health", "invalid response from " + socket + ": invalid character '<' looking for beginning of value"},
		{"pools", socket + " returned HTTP status 502 Bad Gateway"},
		{"sessions", "this member runs an earlier release that does not support the request GET /v1/sessions?all=1; upgrade and restart pgproxy on its host"},
		{"events h9", `unknown server "h9"; the servers are h1, h2`},
		{"events h9 --follow", `unknown server "h9"; the servers are h1, h2`},
	} {
		status, stdout, stderr := operate(t.Context(), append([]string{"--socket", socket}, strings.Fields(tt.args)...)...)
		if status != exitFailure || stdout != "" || stderr != "pgproxy-pcp: "+tt.want+"\n" {
			t.Errorf("%s: status %d, stdout %q, stderr %q; want %q", tt.args, status, stdout, stderr, tt.want)
		}
	}
	for node, want := range map[string]string{"h1": "", "old": "old: removed\n"} {
		if status, stdout, stderr := operate(t.Context(), "--socket", socket, "events", node); status != exitOK || !strings.HasSuffix(stdout, want) || stderr != "" {
			t.Errorf("events %s: status %d, %q, %q", node, status, stdout, stderr)
		}
	}
	status, stdout, stderr := operate(t.Context(), "--socket", socket+"x", "nodes")
	if status != exitFailure || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "is pgproxy running?") {
		t.Errorf("nobody there: status %d, %q, %q", status, stdout, stderr)
	}
}

// TestCutOff checks that the output of a member without a majority begins with a warning, and that the exit
// status is not 0.
func TestCutOff(t *testing.T) {
	const (
		cut   = `{"member":"h1","since":"2026-03-01T12:00:00Z","primary":"h1","others":["h2","h3"]}`
		nodes = `[{"name":"h1","address":"10.77.0.11:5432","status":"up","role":"unknown","was":"primary"}]`
	)
	stale := func(body string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Pgproxy-Cut-Off", cut)
			respondWith(body)(w, r)
		}
	}
	socket := fakeAPI{"GET /v1/nodes": stale(nodes), "GET /v1/status": stale(`{"nodes":` + nodes + `,"cut_off":` + cut + `}`)}.serve(t)
	const notice = "h1 HAS NO MAJORITY since 2026-03-01 12:00:00 UTC: the last known primary is h1, but another server may have been promoted. Repeat your command on h2 or h3. " +
		"If the lost hosts are off, run pgproxy takeover on a host with a usable server.\n"
	status, stdout, stderr := operate(t.Context(), "--socket", socket, "nodes")
	if status != exitFailure || stderr != "" || !strings.HasPrefix(stdout, notice+"\nNAME ") {
		t.Errorf("nodes: status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
	status, stdout, stderr = operate(t.Context(), "--socket", socket, "status")
	summary := strings.Replace(notice, ": the last", "\nThe last", 1) + "No client can write through this member.\n"
	if status != exitUnknown || stderr != "" || !strings.HasPrefix(stdout, summary+"\nNAME ") || !strings.Contains(stdout, " was primary ") {
		t.Errorf("status: status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
	status, stdout, stderr = operate(t.Context(), "--socket", socket, "-o", "json", "nodes")
	if status != exitFailure || stderr != "pgproxy-pcp: "+notice || !strings.HasPrefix(stdout, "[\n") {
		t.Errorf("nodes -o json: status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// TestNodesInAPipe checks that in a pipe, standard output has only the table and problems go to standard
// error.
func TestNodesInAPipe(t *testing.T) {
	const primary = `{"name":"h1","address":"h1:5432","status":"up","role":"primary","since":"2026-03-01T12:00:00Z"}`
	socket := fakeAPI{
		"GET /v1/nodes":  respondWith("[" + primary + "]"),
		"GET /v1/status": respondWith(`{"nodes":[` + primary + `],"watchdog":{"leader":"h1","quorum":true,"failover":false},"problems":[{"kind":"member_lost","member":"h3"}]}`),
	}.serve(t)
	status, stdout, stderr := operate(t.Context(), "--socket", socket, "nodes")
	if status != exitOK || !strings.HasPrefix(stdout, "NAME ") || strings.Count(stdout, "\n") != 2 ||
		stderr != "primary h1 since 2026-03-01; failover OFF; 1 problem\nmember h3 is lost\n" {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// TestStatus checks the exit status: 0 if healthy, 1 if an operator is needed, and 2 if the state is unknown.
func TestStatus(t *testing.T) {
	withProblems := func(problems string) fakeAPI {
		return fakeAPI{"GET /v1/status": respondWith(`{"nodes":[{"name":"h1","address":"h1:5432","status":"up","role":"primary","since":"2026-03-01T12:00:00Z"}],` +
			`"watchdog":{"leader":"h1","quorum":true,"failover":true,"members":[{"name":"h1","state":"leader","vip":["10.77.0.100/24"]}]},"problems":[` + problems + `]}`)}
	}
	for _, tt := range []struct {
		name    string
		server  fakeAPI
		status  int
		contain string
	}{
		{"well", withProblems(""), exitOK, "; 10.77.0.100/24 on h1\n"},
		{"a note", withProblems(`{"kind":"paused","text":"the cluster is paused","note":true}`), exitOK, "\nnote: the cluster is paused\n"},
		{"a member is lost", withProblems(`{"kind":"member_lost","member":"h3"}`), exitFailure, "\nmember h3 is lost\n"},
		{"a standby does not stream", withProblems(`{"kind":"not_streaming","node":"h2","text":"the standby does not stream"}`), exitFailure, "\nh2: the standby does not stream\n"},
		{"silent", fakeAPI{}, exitUnknown, ""},
	} {
		socket := tt.server.serve(t)
		t.Setenv("PGPROXY_SOCKET", socket)
		status, stdout, stderr := operate(t.Context(), "status")
		if status != tt.status || !strings.Contains(stdout, tt.contain) || (stderr != "") != (tt.status == exitUnknown) {
			t.Errorf("%s: status %d, %q, %q", tt.name, status, stdout, stderr)
		}
	}
}

// TestOtherWords checks the aliases for users of patronictl.
func TestOtherWords(t *testing.T) {
	t.Setenv("PGPROXY_SOCKET", fakeAPI{
		"GET /v1/nodes":    respondWith(`[{"name":"h2","role":"standby"}]`),
		"GET /v1/watchdog": respondWith(`{"failover":true}`),
		"POST /v1/promote": expectBody(`{"node":"h2"}`, "promoted"),
		"POST /v1/recover": expectBody(`{"node":"h2"}`, "recovered"),
	}.serve(t))
	for args, want := range map[string]string{"list": "NAME ", "switchover h2": "promoted\n", "failover": "failover is on\n", "reinit h2": "recovered\n", "--version": "pgproxy ", "version": "pgproxy "} {
		if status, stdout, stderr := operate(t.Context(), strings.Fields(args)...); status != exitOK || !strings.HasPrefix(stdout, want) {
			t.Errorf("%s: status %d, %q, %q", args, status, stdout, stderr)
		}
	}
	if status, stdout, _ := operate(t.Context(), "__complete", "promote", ""); status != exitOK || !strings.HasPrefix(stdout, "h2\tstandby\n") {
		t.Errorf("completion of a server: status %d, %q", status, stdout)
	}
	if !Takes([]string{"--host", "h1", "nodes"}) || Takes([]string{"check", "-c", "nodes"}) || Takes(nil) {
		t.Error("pgproxy mistakes an operator's arguments for its own, or its own for his")
	}
}
