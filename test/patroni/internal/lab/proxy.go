package lab

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/loops"
	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// Proxy is a host with pgproxy or HAProxy.
type Proxy struct {
	*Process
	Name, IP string
	Net      *netlab.Host

	lab *Lab
}

// Address returns the address for clients.
func (p *Proxy) Address() string { return p.IP + ":9999" }

// AddProxy adds a host for a proxy. The hosts get the addresses 10.77.0.21, 10.77.0.22 and so on.
func (l *Lab) AddProxy(name string) (p *Proxy, err error) {
	l.proxies = append(l.proxies, name)
	p = &Proxy{Name: name, IP: fmt.Sprint("10.77.0.", 20+len(l.proxies)), lab: l}
	p.Net, err = l.net.Add(name, p.IP+"/24")
	return p, err
}

// Failover returns pgproxy's failover section in YAML flow style, with the URLs of the given members.
func (l *Lab) Failover(members ...*Member) string {
	var urls []string
	for _, m := range members {
		urls = append(urls, `"`+m.URL()+`"`)
	}
	security := ""
	if l.o.Issue != nil {
		security = ", ca_file: ca.crt, cert_file: client.crt, key_file: client.key, user: api, password_file: api.password"
	}
	return fmt.Sprintf("failover: {mode: patroni, patroni: {urls: [%s]%s}}", strings.Join(urls, ", "), security)
}

// Configure writes pgproxy's configuration file, with the given sections in addition to the basic ones.
func (p *Proxy) Configure(sections ...string) error {
	return p.lab.Write(p.Name+".yaml", fmt.Sprintf(`name: %[1]s
data_dir: %[1]s
listen: {address: "%[2]s", loops: %[4]d}
monitor: {password_file: monitor.password}
pcp: {listen: "", unix_socket: %[1]s.sock}
log: {connections: false}
%[3]s
`, p.Name, p.Address(), strings.Join(sections, "\n"), loops.Count()))
}

// StartPgproxy starts pgproxy with the file that Configure has written.
func (p *Proxy) StartPgproxy() (err error) {
	p.Process, err = p.lab.spawn(p.Net, p.Name, p.lab.path("pgproxy.bin"), "run", "-c", p.lab.path(p.Name+".yaml"))
	return err
}

// Command runs a command of pgproxy on the host, and returns its output. The error is an *exec.ExitError if
// the exit status is not 0.
func (p *Proxy) Command(ctx context.Context, args ...string) (string, error) {
	if args[0] == "check" {
		args = append(args, "-c", p.lab.path(p.Name+".yaml"))
	} else {
		args = append(args, "--socket", p.lab.path(p.Name+".sock"))
	}
	var out strings.Builder
	cmd := p.lab.bin.Command(ctx, "", args...)
	cmd.Path, cmd.Stdout, cmd.Stderr = p.lab.path("pgproxy.bin"), &out, &out
	err := p.Net.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	return out.String(), err
}

// StartHAProxy starts HAProxy, which sends clients to the server whose Patroni responds to GET /primary with
// status 200.
func (p *Proxy) StartHAProxy() error {
	config := fmt.Sprintf(`global
  maxconn 100
  nbthread 1
defaults
  mode tcp
  retries 2
  timeout connect 4s
  timeout client 30m
  timeout server 30m
listen primary
  bind %s
  option httpchk GET /primary
  http-check expect status 200
  default-server inter 3s fall 3 rise 2 on-marked-down shutdown-sessions
`, p.Address())
	for _, m := range p.lab.Members {
		config += fmt.Sprintf("  server %s %s check port 8008\n", m.Name, m.Address())
	}
	program, err := exec.LookPath("haproxy")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/haproxy")
	}
	if err := errors.Join(err, p.lab.Write(p.Name+".cfg", config)); err != nil {
		return err
	}
	p.Process, err = p.lab.spawn(p.Net, p.Name, program, "-db", "-f", p.lab.path(p.Name+".cfg"))
	return err
}
