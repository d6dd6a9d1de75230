package importer

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// source is the simulated directory of the input files.
const source = "/etc/old"

// read imports the file called name from files, and returns the result with each host's parsed configuration.
// It fails the test if a generated pgproxy.yaml or hba.conf is invalid.
func read(t *testing.T, name string, files map[string]string) (*Result, []*configs.Config) {
	t.Helper()
	result, err := importFiles(name, files)
	if err != nil {
		t.Fatal(err)
	}
	var all []*configs.Config
	for _, host := range result.Hosts {
		for _, file := range host.Files {
			switch {
			case file.Name == configFile:
				f := configs.Parse("/etc/pgproxy/pgproxy.yaml", file.Data)
				if len(f.Faults) > 0 {
					t.Fatalf("%s of %s: %v\n%s", file.Name, host.Name, f.Faults, file.Data)
				}
				all = append(all, f.Config)
			case strings.HasPrefix(file.Name, "hba"):
				if _, err := auth.ParseHBA(strings.NewReader(string(file.Data)), file.Name); err != nil {
					t.Fatalf("%v\n%s", err, file.Data)
				}
			}
		}
	}
	return result, all
}

func importFiles(name string, files map[string]string) (*Result, error) {
	return Import(filepath.Join(source, name), Options{
		ReadFile: func(path string) ([]byte, error) {
			for name, text := range files {
				if path == filepath.Join(source, name) {
					return []byte(text), nil
				}
			}
			return nil, fmt.Errorf("open %s: %w", path, fs.ErrNotExist)
		},
		Secret: func(name string) string { return "secret of " + name },
	})
}

// file returns the content of the named output file of the first host.
func file(r *Result, name string) string {
	for _, f := range r.Hosts[0].Files {
		if f.Name == name {
			return string(f.Data)
		}
	}
	return ""
}

// hasNote reports whether r has a note with verdict v that contains text.
func hasNote(r *Result, v Verdict, text string) bool {
	return slices.ContainsFunc(r.Notes, func(n Note) bool { return n.Verdict == v && strings.Contains(n.Place+": "+n.Short(), text) })
}

// oneServer is the smallest pgpool.conf that can be imported.
const oneServer = "backend_hostname0 = 'db1'\n"

// threeHosts is a cluster like the example in pgpool-II's manual.
const threeHosts = `
listen_addresses = '*'
backend_clustering_mode = 'streaming_replication'
backend_hostname0 = 'server1'
backend_data_directory0 = '/var/lib/postgresql/15/main'
backend_hostname1 = 'server2'
backend_port1 = 5433
backend_weight0 = 1
backend_weight1 = 0.5
backend_data_directory1 = '/var/lib/pgsql/15/data'
backend_hostname2 = 'server3'
backend_data_directory2 = '/data'
failover_command = '/etc/pgpool-II/failover.sh %d'
use_watchdog = on
hostname0 = 'server1'
hostname1 = 'server2'
hostname2 = 'server3'
wd_port2 = 9001
delegate_ip = '10.0.0.100'
if_up_cmd = '/usr/bin/sudo /sbin/ip addr add $_IP_$/16 dev ens3 label ens3:0'
trusted_servers = '10.0.0.1,example.net'
`

func TestPgpoolCluster(t *testing.T) {
	result, members := read(t, "pgpool.conf", map[string]string{"pgpool.conf": threeHosts, "pgpool_node_id": "1\n"})
	if len(members) != 3 || result.This != "server2" || !result.Agents {
		t.Fatalf("%d members, this is %q, agents %v", len(members), result.This, result.Agents)
	}
	c := members[1]
	if c.Name != "server2" || c.Listen.Address != "*:9999" || c.Watchdog.Listen != "*:9000" {
		t.Errorf("name %q, clients at %q, members at %q", c.Name, c.Listen.Address, c.Watchdog.Listen)
	}
	for i, want := range []string{"server1 server1:5432 100 server1", "server2 server2:5433 50 server2", "server3 server3:5432 0 server3"} {
		b := c.Backends[i]
		if got := fmt.Sprintf("%s %s %d %s", b.Name, b.Address, b.Weight, b.Agent); got != want {
			t.Errorf("backend %d is %s, want %s", i, got, want)
		}
	}
	if m := c.Watchdog.Members[2]; m.Name != "server3" || m.Address != "server3:9001" {
		t.Errorf("the third member is %+v", m)
	}
	if v := c.VIP[0]; v.Address != "10.0.0.100/16" || v.Interface != "ens3" || !slices.Equal(v.Check, []string{"10.0.0.1"}) {
		t.Errorf("the address is %+v", v)
	}
	if a := members[0].Agent; a.ConfigFile != "/etc/postgresql/15/main/postgresql.conf" || a.BinDirectory != "/usr/lib/postgresql/15/bin" {
		t.Errorf("Debian's server is %+v", a)
	}
	if a := c.Agent; a.BinDirectory != "/usr/pgsql-15/bin" || !strings.Contains(a.Connect, "port=5433") {
		t.Errorf("Red Hat's server is %+v", a)
	}
	if a := members[2].Agent; a.DataDirectory != "/data" || a.BinDirectory != "" {
		t.Errorf("the server elsewhere is %+v", a)
	}
	if !hasNote(result, Unsupported, "so example.net was left out") {
		t.Errorf("nothing about the gateway that has no address: %v", result.Notes)
	}
}

// TestPgpoolFileOfOneHost checks the import of pgpool-II 4.1 files, which name the local host separately from
// the others.
func TestPgpoolFileOfOneHost(t *testing.T) {
	const common = "use_watchdog = on\nbackend_hostname0 = 'a'\nbackend_hostname1 = 'b'\nmaster_slave_mode = on\n"
	result, ofA := read(t, "pgpool.conf", map[string]string{"pgpool.conf": common + "wd_hostname = 'a'\nother_pgpool_hostname0 = 'b'\nother_wd_port0 = 9000\n"})
	_, ofB := read(t, "pgpool.conf", map[string]string{"pgpool.conf": common + "wd_hostname = 'b'\nother_pgpool_hostname0 = 'a'\nother_wd_port0 = 9000\n"})
	if !hasNote(result, Unsupported, "2 of these 2. Add a witness") {
		t.Errorf("nothing about a witness: %v", result.Notes)
	}
	for _, members := range [][]*configs.Config{ofA, ofB} {
		if len(members) != 2 || members[0].Name != "a" || members[1].Name != "b" || members[0].Watchdog.Members[1].Address != "b:9000" {
			t.Errorf("%d members: %+v", len(members), members[0].Watchdog)
		}
	}
}

// TestNobodyPromotes checks that the import warns if pgpool-II had a failover script and pgproxy cannot take
// over its job.
func TestNobodyPromotes(t *testing.T) {
	elsewhere := strings.ReplaceAll(threeHosts, "backend_hostname2 = 'server3'", "backend_hostname2 = '10.0.0.13'")
	for text, promotes := range map[string]bool{
		threeHosts:                           true,
		elsewhere:                            false,
		oneServer + "failover_command = 'x'": false,
		oneServer + `failover_command = 'echo ">>> node %d failed"'`:      false,
		strings.ReplaceAll(threeHosts, "failover_command", "#"):           false,
		threeHosts + "backend_flag1 = 'DISALLOW_TO_FAILOVER'":             false,
		threeHosts + "backend_flag0 = 'ALWAYS_PRIMARY|ALLOW_TO_FAILOVER'": false,
	} {
		result, members := read(t, "pgpool.conf", map[string]string{"pgpool.conf": text})
		if managed := members[0].Failover.Mode == "managed"; managed != promotes || managed != (members[0].Agent != nil) {
			t.Errorf("failover.mode is %s, the agent %+v:\n%s", members[0].Failover.Mode, members[0].Agent, text)
		}
		lost := !promotes && strings.Contains(text, "failover_command") && !strings.Contains(text, "backend_flag") && !strings.Contains(text, "echo")
		if hasNote(result, Unsupported, "NOBODY PROMOTES") != lost {
			t.Errorf("the notes are %v\n%s", result.Notes, text)
		}
	}
}

// TestPgpoolTransactions checks that reads inside transactions stay balanced after a migration.
func TestPgpoolTransactions(t *testing.T) {
	const twoServers = oneServer + "\nbackend_hostname1 = '10.0.0.2'\n"
	for text, want := range map[string]string{
		twoServers: "until_write",
		twoServers + "disable_load_balance_on_write = always": "until_write",
		twoServers + "load_balance_mode = off":                "primary",
		oneServer:                                             "primary",
	} {
		if _, members := read(t, "pgpool.conf", map[string]string{"pgpool.conf": text}); string(members[0].Balance.Transactions) != want {
			t.Errorf("%q: %s, want %s", text, members[0].Balance.Transactions, want)
		}
	}
}

// TestPgpoolValues checks that the parser accepts the spellings, encodings and line endings that occur in
// real files.
func TestPgpoolValues(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"client_idle_limit = 300":                              5 * time.Minute,
		"client_idle_limit = '300'   # quoted":                 5 * time.Minute,
		"client_idle_limit 5min":                               5 * time.Minute,
		"client_idle_limit='5min'#no space":                    5 * time.Minute,
		"port = 1 client_idle_limit = 300":                     5 * time.Minute,
		"listen_addresses = *\nclient_idle_limit = 300":        5 * time.Minute,
		"include 'sub/outer.conf'":                             8 * time.Second,
		"client_idle_limit = 0x12C":                            5 * time.Minute,
		"client_idle_limit = 1\r\nclient_idle_limit = 300\r\n": 5 * time.Minute,
		"\tclient_idle_limit\t=\t300\t":                        5 * time.Minute,
		"# Gr\xfc\xdfe\nclient_idle_limit = 300":               5 * time.Minute,
		"\ufeffclient_idle_limit = 300":                        5 * time.Minute,
		"include 'more.conf'":                                  7 * time.Second,
		"client_idle_limit = 1\ninclude = 'more.conf'":         7 * time.Second,
		"client_idle_limit = 0":                                0,
		"client_idle_limit\u00a0= 300":                         5 * time.Minute,
		"port = 9999\rclient_idle_limit = 300\r":               5 * time.Minute,
	} {
		_, members := read(t, "pgpool.conf", map[string]string{
			"pgpool.conf": text + "\n" + oneServer, "more.conf": "client_idle_limit = 7",
			"sub/outer.conf": "include 'more.conf'", "sub/more.conf": "client_idle_limit = 8",
		})
		var got time.Duration
		if limits := members[0].Limits; len(limits) > 0 {
			got = limits[0].Idle
		}
		if got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func TestFaultsNameTheLine(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"pgpool.conf", "port 9999 9998\n" + oneServer, `pgpool.conf:1: want name = value`},
		{"pgpool.conf", oneServer + "client_idle_limit = soon", `pgpool.conf:2: client_idle_limit: want a time`},
		{"pgpool.conf", oneServer + "\nssl = maybe", `pgpool.conf:3: ssl: want on or off, got "maybe"`},
		{"pgpool.conf", oneServer + "log_line_prefix = 'x", `pgpool.conf:2: want name = value`},
		{"pgpool.conf", oneServer + "include = 'none.conf'", `pgpool.conf:2: include: open /etc/old/none.conf`},
		{"pgpool.conf", oneServer + "include = 'pgpool.conf'", `pgpool.conf:2: include: files include each other`},
		{"pgpool.conf", oneServer + "enable_pool_hba = on", `pool_hba.conf: the file is missing, but enable_pool_hba is on`},
		{"pgpool.conf", "port = 1\x00", `pgpool.conf:1: found a NUL byte`},
		{"pgpool.conf", strings.ReplaceAll(threeHosts, "backend_data_directory2", "#"), `pgpool.conf: backend_data_directory2: missing`},
		{"pgpool.conf", "port = 9999", `backend_hostname0 is missing`},
		{"pgbouncer.ini", "[databases]\na = host=x\n[pgbouncer]\npool_mode = transaction ; all", `pgbouncer.ini:4: pool_mode: want session, transaction or statement, got "transaction ; all"`},
		{"pgbouncer.ini", "x = 1\n[databases]\na = host=x", `pgbouncer.ini:1: x: the setting comes before the first section`},
		{"pgbouncer.ini", "[databases]\na = host='x", `pgbouncer.ini:2: a: a quote is not closed`},
		{"pgbouncer.ini", "[databases]\na = hots=x", `pgbouncer.ini:2: a hots: not a valid key for a database or user`},
		{"pgbouncer.ini", "[databases]\na = host=x\n[pgbouncer", `pgbouncer.ini:3: line: the section header has no closing ]`},
		{"pgbouncer.ini", "[databases]\n%include no.ini", `pgbouncer.ini:2: %include: open /etc/old/no.ini`},
		{"pgbouncer.ini", "", `section is missing or empty`},
		{"pgbouncer.ini", "[databases]\npgbouncer = host=x", `pgbouncer.ini:2: pgbouncer: PgBouncer reserves`},
		{"pgbouncer.ini", "[databases]\na = host=x\n[pgbouncer]\nclient_tls_sslmode = require", `listen.tls`},
	} {
		if _, err := importFiles(c.name, map[string]string{c.name: c.text}); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: %v, want %s", c.text, err, c.want)
		}
	}
}

// TestRefusedValueIsLeftOut checks that a value outside pgproxy's range is omitted and reported.
func TestRefusedValueIsLeftOut(t *testing.T) {
	result, members := read(t, "pgpool.conf", map[string]string{"pgpool.conf": oneServer + "connection_life_time = 2d\nauthentication_timeout = 30"})
	if members[0].Listen.Startup.Timeout != 30*time.Second || members[0].Pool.Idle != configs.Default().Pool.Idle {
		t.Errorf("the timeout is %s, the idle time %s", members[0].Listen.Startup.Timeout, members[0].Pool.Idle)
	}
	if !hasNote(result, Unsupported, "pgpool.conf:2: connection_life_time = 2d: pool.idle: want 1ms to 24h, got 48h; the default is used instead") {
		t.Errorf("the notes are %v", result.Notes)
	}
}

// wantLines checks that an output file has the given lines in this order. It ignores the amount of white space.
func wantLines(t *testing.T, r *Result, name string, want ...string) {
	t.Helper()
	for line := range strings.Lines(file(r, name)) {
		line, _, _ = strings.Cut(line, "  # ")
		if len(want) > 0 && strings.Join(strings.Fields(line), " ") == want[0] {
			want = want[1:]
		}
	}
	if len(want) > 0 {
		t.Errorf("%s lacks the line %s, or has it too early:\n%s", name, want[0], file(r, name))
	}
}

func TestPoolHBA(t *testing.T) {
	result, _ := read(t, "pgpool.conf", map[string]string{
		"pgpool.conf": oneServer + "enable_pool_hba = on",
		"pool_hba.conf": "# ours\r\nlocal all all trust\r\nhost all all 10.0.0.0/8 scram-sha-256\r\n" +
			"host all all 0.0.0.0/0 pam pamservice=pgpool\r\nhost all @admins 0.0.0.0/0 trust\r\n",
		"admins":      "anna bert\ncarl",
		"pcp.conf":    "# users\nalice:" + strings.Repeat("a", 32) + "\n",
		"pool_passwd": "app:TEXTa\\:b\nother:md5" + strings.Repeat("a", 32) + "\nsealed:AESxyz=\n",
	})
	wantLines(t, result, hbaFile, "local all all trust", `host all "app","other","sealed" 10.0.0.0/8 scram-sha-256`, "host all all 10.0.0.0/8 reject",
		"host all all 0.0.0.0/0 reject", `host all "anna","bert","carl" 0.0.0.0/0 trust`)
	wantLines(t, result, usersFile, `"app" "a:b"`, `"other" "md5`+strings.Repeat("a", 32)+`"`)
	for _, want := range []string{"pool_hba.conf:4: host all all 0.0.0.0/0 pam ...: method not supported: pam", "pool_passwd:3: sealed: the import cannot decrypt"} {
		if !hasNote(result, Unsupported, want) {
			t.Errorf("no note has %q: %v", want, result.Notes)
		}
	}
	if !hasNote(result, Unsupported, "pcp.pgpool") {
		t.Errorf("no note mentions pcp.pgpool: %v", result.Notes)
	}
}

func TestPgpoolTLS(t *testing.T) {
	const tls = "ssl = on\nssl_cert = 'a'\nssl_key = 'b'\nssl_ca_cert = 'ca'\n"
	for text, want := range map[string][]string{
		"":                             {"mode: disable", "hostssl all all all reject"},
		tls:                            {"mode: verify-ca", "hostssl all all all cert"},
		tls + "ssl_crl_file = 'crl'\n": {"ca_file: /etc/old/ca", "hostssl all all all reject"},
	} {
		result, _ := read(t, "pgpool.conf", map[string]string{"pgpool.conf": oneServer + text + "enable_pool_hba = on", "pool_hba.conf": "hostssl all all all cert"})
		wantLines(t, result, configFile, want[0])
		wantLines(t, result, hbaFile, want[1])
	}
}

func TestListeners(t *testing.T) {
	for text, want := range map[string]string{
		"":                              "localhost:9999",
		"port = 5433":                   "localhost:5433",
		"listen_addresses = '*'":        "*:9999",
		"listen_addresses = '0.0.0.0'":  "*:9999",
		"listen_addresses = '10.0.0.1'": "10.0.0.1:9999",
		"listen_addresses = '::1'":      "[::1]:9999",
		"listen_addresses = 'localhost,10.0.0.1'": "10.0.0.1:9999",
		"listen_addresses = ''":                   "",
	} {
		result, all := read(t, "pgpool.conf", map[string]string{"pgpool.conf": oneServer + text})
		if got := all[0].Listen; got.Address != want || got.UnixSocketDir != "/tmp" {
			t.Errorf("%q: %+v, want %q", text, got, want)
		}
		if hasNote(result, Unsupported, "listens only on") != strings.Contains(text, ",") {
			t.Errorf("%q: the notes are %v", text, result.Notes)
		}
		if strings.Contains(file(result, hbaFile), "::/0  reject") != strings.Contains(text, "0.0.0.0") {
			t.Errorf("%q: the rules are\n%s", text, file(result, hbaFile))
		}
	}
}

// TestNamesDifferInMoreThanCase checks that the import chooses no names that synchronous replication would confuse.
func TestNamesDifferInMoreThanCase(t *testing.T) {
	_, all := read(t, "pgpool.conf", map[string]string{"pgpool.conf": "backend_hostname0 = 'db.east'\nbackend_hostname1 = 'DB.west'\n"})
	if b := all[0].Backends; b[0].Name != "db" || b[1].Name != "node1" {
		t.Errorf("the backends are named %q and %q, want db and node1", b[0].Name, b[1].Name)
	}
}

func TestParametersOfOldVersions(t *testing.T) {
	result, _ := read(t, "pgpool.conf", map[string]string{
		"pgpool.conf": oneServer + "debug_level = 0\nifconfig_path = '/sbin'\nsystem_db_password = 'zqx'\n",
	})
	const old = "only pgpool-II before 4.1 has this parameter"
	got := make(map[string]string)
	for _, n := range result.Notes {
		got[n.Setting] = n.Text
		if strings.Contains(fmt.Sprint(n), "zqx") {
			t.Errorf("the note %v shows a password", n)
		}
	}
	for name, want := range map[string]string{"debug_level": old, "ifconfig_path": old, "system_db_password": old} {
		if got[name] != want {
			t.Errorf("the note on %s is %q, want %q", name, got[name], want)
		}
	}
}

func TestNoteAboutHostNames(t *testing.T) {
	for text, want := range map[string]bool{threeHosts: true, strings.ReplaceAll(threeHosts, "'server", "'10.0.0."): false, oneServer: false} {
		result, _ := read(t, "pgpool.conf", map[string]string{"pgpool.conf": text})
		if got := hasNote(result, Unsupported, "/etc/hosts"); got != want {
			t.Errorf("a note recommends /etc/hosts: %t, want %t, for\n%s", got, want, text)
		}
	}
}

// TestPasswordsKeepTheirBytes imports passwords in Latin-1 and in UTF-16.
func TestPasswordsKeepTheirBytes(t *testing.T) {
	result, _ := read(t, "pgbouncer.ini", map[string]string{
		"pgbouncer.ini": "\ufeff[pgbouncer]\nauth_file = userlist.txt\n[databases]\na = host=h user=x password=gr\xf6\xdfe\n",
		"userlist.txt":  "\xfe\xff\x00\"\x00u\x00\"\x00 \x00\"\x00\xf6\x00\"",
	})
	var all strings.Builder
	for _, f := range result.Hosts[0].Files {
		all.WriteString(file(result, f.Name))
	}
	for _, want := range []string{"gr\xf6\xdfe", `"u" "ö"`} {
		if !strings.Contains(all.String(), want) {
			t.Errorf("the files lack %q:\n%s", want, &all)
		}
	}
}
