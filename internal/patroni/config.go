package patroni

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Config is the section failover.patroni of the configuration file.
type Config struct {
	URLs []string `yaml:"urls"` // REST APIs from which the list of members is first read
	// BackendURLs maps a backend's name to the REST API of its Patroni. It replaces the URL that Patroni
	// advertises.
	BackendURLs  map[string]string `yaml:"backend_urls"`
	User         string            `yaml:"user"` // user for HTTP basic authentication
	PasswordFile string            `yaml:"password_file"`
	CAFile       string            `yaml:"ca_file"` // empty for the system's certificate authorities
	CertFile     string            `yaml:"cert_file"`
	KeyFile      string            `yaml:"key_file"`
	Timers       Timers            `yaml:"timers"`
}

// Timers repeats Patroni's timers, for a pgproxy that first starts while Patroni cannot read its store.
type Timers struct {
	TTL          time.Duration `yaml:"ttl"`
	LoopWait     time.Duration `yaml:"loop_wait"`
	RetryTimeout time.Duration `yaml:"retry_timeout"`
}

func (t Timers) validate() error {
	if t == (Timers{}) {
		return nil
	}
	for _, d := range []time.Duration{t.TTL, t.LoopWait, t.RetryTimeout} {
		if d <= 0 || d > 24*time.Hour || d%time.Second != 0 {
			return errors.New("needs ttl, loop_wait and retry_timeout, each in whole seconds from 1s to 24h")
		}
	}
	if timers(t).lease() == 0 {
		return fmt.Errorf("ttl must exceed loop_wait + retry_timeout by at least %v, or writes are held; Patroni 3.2 and later apply %v instead", 2*minLease, timers(t).adjusted())
	}
	return nil
}

// Validate calls fault for each error, with the key relative to the section.
func (c *Config) Validate(fault func(key, format string, args ...any)) {
	check := func(key, text string) {
		if _, err := baseURL(text); err != nil {
			fault(key, "%v", err)
		} else if !isHTTPS(text) && (c.CAFile != "" || c.CertFile != "") {
			fault(key, "must begin with https://, because ca_file or cert_file is set")
		}
	}
	if len(c.URLs) == 0 {
		fault("urls", "missing; list the REST APIs of Patroni's members, such as http://10.0.0.11:8008")
	}
	for i, text := range c.URLs {
		check(fmt.Sprintf("urls[%d]", i), text)
	}
	for _, name := range slices.Sorted(maps.Keys(c.BackendURLs)) {
		check("backend_urls."+name, c.BackendURLs[name])
	}
	if err := c.Timers.validate(); err != nil {
		fault("timers", "%v", err)
	}
	switch {
	case c.User != "" && c.PasswordFile == "":
		fault("user", "needs password_file")
	case c.User == "" && c.PasswordFile != "":
		fault("password_file", "needs user")
	case strings.Contains(c.User, ":"):
		fault("user", "must not contain a colon")
	}
}

// RequiresTLS reports whether all of URLs use TLS. The URLs that Patroni advertises must then use it too.
func (c *Config) RequiresTLS() bool {
	return !slices.ContainsFunc(c.URLs, func(text string) bool { return !isHTTPS(text) })
}

func isHTTPS(text string) bool { return strings.HasPrefix(strings.ToLower(text), "https://") }

// baseURL returns the URL to which the paths of the API are appended. It removes the suffix /patroni, which
// the advertised URLs have. Its errors do not quote text, which may contain a password.
func baseURL(text string) (string, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.RawQuery != "" || u.Fragment != "":
		return "", errors.New("want a URL such as http://10.0.0.11:8008 or https://db1.example.com:8008")
	case u.User != nil:
		return "", errors.New("must not contain a user or password: use user and password_file")
	}
	return u.Scheme + "://" + u.Host + strings.TrimSuffix(strings.TrimSuffix(u.EscapedPath(), "/"), "/patroni"), nil
}
