package lab

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// apiTimeout limits the lab's own requests to Patroni. A switchover responds only when it is complete.
const apiTimeout = time.Minute

// Member is a host with Patroni and its PostgreSQL server.
type Member struct {
	Name, IP string
	Net      *netlab.Host
	Patroni  *Process

	lab *Lab
}

// Address returns the address of the member's PostgreSQL server.
func (m *Member) Address() string { return m.IP + ":5432" }

// URL returns the URL of the member's REST API.
func (m *Member) URL() string {
	if m.lab.o.Issue != nil {
		return "https://" + m.IP + ":8008"
	}
	return "http://" + m.IP + ":8008"
}

// writeCredentials writes the files with which clients use a REST API that has TLS.
func (l *Lab) writeCredentials() error {
	if l.o.Issue == nil {
		return nil
	}
	authority, err := os.ReadFile(l.o.CAFile)
	return errors.Join(err, l.Write("ca.crt", string(authority)), l.Write("api.password", "api"), l.issue(clientIP, "client"))
}

// issue writes the files name.crt and name.key.
func (l *Lab) issue(ip, name string) error {
	cert, key := l.path(name+".crt"), l.path(name+".key")
	l.o.Issue(ip, cert, key)
	return errors.Join(l.bin.Own(cert), l.bin.Own(key))
}

func (l *Lab) addMember(number int) (m *Member, err error) {
	m = &Member{Name: fmt.Sprint("h", number), IP: fmt.Sprint("10.77.0.", 10+number), lab: l}
	if m.Net, err = l.net.Add(m.Name, m.IP+"/24"); err != nil {
		return nil, err
	}
	security, timers := "", l.o.Timers
	if l.o.Issue != nil {
		security = fmt.Sprintf(", certfile: %s.crt, keyfile: %[1]s.key, cafile: ca.crt, verify_client: required, authentication: {username: api, password: api}", m.Name)
		if err := l.issue(m.IP, m.Name); err != nil {
			return nil, err
		}
	}
	if timers != "" {
		timers += ", "
	}
	if err := l.Write(m.Name+".yml", fmt.Sprintf(`scope: lab
name: %[1]s
watchdog: {mode: "off"}
tags: {noloadbalance: %[2]t}
restapi: {listen: "%[3]s:8008", connect_address: "%[3]s:8008"%[4]s}
etcd: {host: "%[5]s:2379"}
bootstrap:
  dcs: {%[6]spostgresql: {parameters: {fsync: "off", shared_buffers: 16MB}}}
  initdb: [no-sync, {encoding: UTF8}, {locale: C}, {wal-segsize: "1"}]
postgresql:
  listen: %[3]s:5432
  connect_address: %[3]s:5432
  data_dir: %[7]s
  bin_dir: %[8]s
  pgpass: %[7]s.pgpass
  basebackup: [no-sync, {checkpoint: fast}]
  parameters: {unix_socket_directories: "", dynamic_shared_memory_type: mmap}
  pg_hba: [host all postgres all trust, host replication all all trust, host all all all scram-sha-256]
  authentication: {superuser: {username: postgres}, replication: {username: repl, password: repl}}
`, m.Name, m.Name == l.o.NoLoadBalance, m.IP, security, etcdIP, timers, l.path(m.Name), l.bin.Dir)); err != nil {
		return nil, err
	}
	return m, m.StartPatroni()
}

// StartPatroni starts the member's Patroni, which must not be running.
func (m *Member) StartPatroni() (err error) {
	m.Patroni, err = m.lab.spawn(m.Net, m.Name, cmp.Or(m.lab.o.Patroni, "patroni"), m.lab.path(m.Name+".yml"))
	if err == nil {
		// A real member has its own CPUs. Here it competes with all pgproxies and with other tests, and its REST API then
		// misses the 2 s that failsafe mode allows. Threads and children inherit the priority. Some environments forbid it.
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, m.Patroni.process.Pid, -10)
	}
	return err
}

// KillServer kills all processes of the member's PostgreSQL server.
func (m *Member) KillServer() error {
	pids, err := pgproc.In(m.lab.path(m.Name))
	return errors.Join(err, pgserver.Signal(pids, syscall.SIGKILL))
}

// PowerOff disconnects the host and then kills its processes, so that no peer gets a TCP reset.
func (m *Member) PowerOff() error {
	if err := m.Net.Cut(); err != nil {
		return err
	}
	return errors.Join(m.Patroni.Kill(), m.KillServer())
}

// Call sends a request to the member's REST API and returns the response. A status other than 200 is an error.
func (m *Member) Call(ctx context.Context, method, path, body string) ([]byte, error) {
	transport := &http.Transport{DialContext: m.lab.Client.DialContext, DisableKeepAlives: true}
	if m.lab.o.Issue != nil {
		roots, err := certfile.LoadPool(m.lab.o.CAFile)
		if err != nil {
			return nil, err
		}
		pair, err := certfile.LoadKeyPair(m.lab.path("client.crt"), m.lab.path("client.key"))
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
	}
	request, err := http.NewRequestWithContext(ctx, method, m.URL()+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.SetBasicAuth("api", "api")
	response, err := (&http.Client{Transport: transport, Timeout: apiTimeout}).Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s on %s: %s: %s", method, path, m.Name, response.Status, text)
	}
	return text, err
}

// leads returns nil if the member has the leader key and its server runs as a primary.
func (m *Member) leads(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	text, err := m.Call(ctx, http.MethodGet, "/primary", "")
	if err != nil {
		return err
	}
	var status struct{ State, Role string }
	if err := json.Unmarshal(text, &status); err != nil || status.State != "running" || status.Role == "replica" {
		return errors.Join(err, fmt.Errorf("%s is not a running primary: %s", m.Name, text))
	}
	return nil
}

// Leader returns the first of the candidates that has the leader key and runs as a primary.
func Leader(ctx context.Context, candidates ...*Member) (*Member, error) {
	var all error
	for _, m := range candidates {
		err := m.leads(ctx)
		if err == nil {
			return m, nil
		}
		all = errors.Join(all, err)
	}
	return nil, all
}

// standbysReady returns nil if both standbys stream, and Patroni's store lists all members as running.
func (l *Lab) standbysReady(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-time.After(200 * time.Millisecond): // frequent requests would slow Patroni down
	}
	text, err := l.Members[0].Call(ctx, http.MethodGet, "/primary", "")
	if err != nil || strings.Count(string(text), `"state": "streaming"`) < 2 {
		return errors.Join(err, fmt.Errorf("the leader's status is %s", text))
	}
	text, err = l.Members[1].Call(ctx, http.MethodGet, "/cluster", "")
	if err != nil || strings.Count(string(text), `"timeline"`) < 3 {
		return errors.Join(err, fmt.Errorf("the members are %s", text))
	}
	return nil
}
