package configs

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/postgres/pgaddr"
)

// maxSocketPath is the maximum length of a Unix socket path in bytes: the size of Linux's sun_path without
// the terminating zero (unix(7)).
const maxSocketPath = 107

// oneOf reports an error unless got is one of the allowed values.
func oneOf[T ~string](v validator, path string, got T, allowed ...T) {
	words := make([]string, len(allowed))
	for i, a := range allowed {
		if got == a {
			return
		}
		words[i] = string(a)
	}
	// The choices are part of the format, because all arguments are hidden if the value may be a secret.
	v.fault(path, "want "+strings.Join(words, " | ")+", got %q", got)
}

func (v validator) between(path string, got, least, most int) {
	if got < least || got > most {
		v.fault(path, "want %d to %d, got %d", least, most, got)
	}
}

func (v validator) duration(path string, got, least, most time.Duration) {
	if got < least || got > most {
		v.fault(path, "want %s to %s, got %s", short(least), short(most), short(got))
	}
}

// short formats a duration without trailing zero units, for example as 1h instead of 1h0m0s.
func short(d time.Duration) string {
	if d == 0 {
		return "0"
	}
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// unique reports an error if an earlier item has the same value. seen maps each value to the path of its
// first item.
func (v validator) unique(path, value string, seen map[string]string) {
	if value == "" {
		return
	}
	if first, again := seen[value]; again {
		v.fault(path, "%q is already used by %s", value, first)
		return
	}
	seen[value] = parent(path)
}

func (v validator) uniqueName(path, name string, seen map[string]string) {
	switch {
	case name == "":
		v.fault(path, "missing")
	case !nameRule.MatchString(name):
		v.fault(path, "want at most 63 letters, digits, dots, dashes and underscores, got %q", name)
	default:
		v.unique(path, name, seen)
	}
}

func (v validator) function(path, name string) {
	if name == "" || strings.ContainsAny(name, ".() \t\n") {
		v.fault(path, "want the name of a function without schema and arguments, got %q", name)
	}
}

func (v validator) pattern(path, pattern string) {
	if pattern == "" {
		return
	}
	if _, err := v.patterns.Compile(pattern); err != nil {
		v.fault(path, "%s", strings.TrimPrefix(err.Error(), "error parsing regexp: "))
	}
}

func (v validator) keyPair(path, cert, key string) {
	switch {
	case cert != "" && key == "":
		v.fault(path+".cert_file", "needs key_file")
	case cert == "" && key != "":
		v.fault(path+".key_file", "needs cert_file")
	}
}

func (v validator) socketPath(path, socket string) {
	if len(socket) > maxSocketPath {
		v.fault(path, "the path of the socket is longer than %d bytes: %s", maxSocketPath, socket)
	}
}

func (v validator) requiredListener(path, address string) {
	if address == "" {
		v.fault(path, "missing")
		return
	}
	v.optionalListener(path, address)
}

// optionalListener validates a listen address, which may be empty. It accepts the host * (all local
// addresses) and port 0 (the system chooses a port).
func (v validator) optionalListener(path, address string) {
	if address == "" {
		return
	}
	if strings.HasPrefix(address, ":") {
		v.fault(path, "want host:port, got %q; to listen on all addresses, use *%s", address, address)
		return
	}
	if checkPort(address, 0) == nil {
		v.fault(path, `want host:port, got %q; to listen on all addresses, use "*:%s"`, address, address)
		return
	}
	if port, all := strings.CutPrefix(address, "*:"); all {
		address = "localhost:" + port
	}
	if err := checkHostPort(address, 0); err != nil {
		v.fault(path, "%v", err)
	}
}

// checkServer validates the address of a PostgreSQL server: host:port, or a Unix socket directory followed by
// :port.
func checkServer(address string) error {
	if !strings.HasPrefix(address, "/") {
		return checkHostPort(address, 1)
	}
	a, err := pgaddr.Parse(address)
	if err != nil {
		return fmt.Errorf("want a socket directory followed by :port such as /run/postgresql:5432, got %q", address)
	}
	if err := checkPort(a.Port, 1); err != nil {
		return err
	}
	if len(a.Target) > maxSocketPath {
		return fmt.Errorf("the path of the socket is longer than %d bytes: %s", maxSocketPath, a.Target)
	}
	return nil
}

// checkHostPort checks host:port, where host is a name, an IPv4 address or an IPv6
// address in brackets.
func checkHostPort(address string, leastPort int) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		reason := err.Error()
		var addr *net.AddrError
		if errors.As(err, &addr) {
			reason = addr.Err
		}
		if strings.Contains(address, "::") && !strings.Contains(address, "[") {
			reason = "an IPv6 address goes in brackets"
		}
		return fmt.Errorf("want host:port, got %q: %s", address, reason)
	}
	if strings.ContainsAny(address, "“”„‘’") {
		return fmt.Errorf(`want host:port, got %q: it contains typographic quotes; use " instead`, address)
	}
	if strings.Contains(address, "$") {
		return fmt.Errorf("want host:port, got %q: variables are not expanded", address)
	}
	if host == "" || strings.ContainsAny(host, " \t\r\n/*\"'") {
		return fmt.Errorf("want host:port, got %q: %q is not a host", address, host)
	}
	return checkPort(port, leastPort)
}

func checkPort(port string, least int) error {
	n, err := strconv.Atoi(port)
	if err != nil || n < least || n > 65535 || strconv.Itoa(n) != port {
		return fmt.Errorf("want a port from %d to 65535, got %q", least, port)
	}
	return nil
}
