package hook

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/text/textfile"
)

// Config is an entry of on_event. Exactly one of Command, URL and URLFile is set.
type Config struct {
	Events     []cluster.NoticeKind `yaml:"events"` // empty means all kinds
	Command    []string             `yaml:"command"`
	URL        string               `yaml:"url"`
	URLFile    string               `yaml:"url_file"`
	HeaderFile string               `yaml:"header_file"`
	Timeout    time.Duration        `yaml:"timeout"` // limit for one attempt
	Retries    int                  `yaml:"retries"` // attempts after the first one
}

// Default returns the defaults for an entry of on_event.
func Default() Config { return Config{Timeout: 10 * time.Second, Retries: 10} }

// Kinds returns the values that Config.Events may contain.
func Kinds() []cluster.NoticeKind {
	return []cluster.NoticeKind{
		cluster.NoticeFailover, cluster.NoticeSwitchover, cluster.NoticeOutage, cluster.NoticeOutageOver,
		cluster.NoticeProblem, cluster.NoticeProblemOver,
	}
}

// Key identifies the receiver without revealing its secrets. Entries with the same key are the same hook, both
// across members and across reloads.
func (c *Config) Key() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q", c.Command, c.URL, c.URLFile, c.HeaderFile))
	return fmt.Sprintf("%x", sum[:12])
}

func (c *Config) wants(kind cluster.NoticeKind) bool {
	return len(c.Events) == 0 || slices.Contains(c.Events, kind)
}

// Address returns the URL of the webhook, which it may have to read from URLFile. The error never quotes the URL.
func (c *Config) Address() (address string, err error) {
	if address = c.URL; c.URLFile != "" {
		if address, err = secretfile.Read(c.URLFile); err != nil {
			return "", err
		}
	}
	address = strings.TrimSpace(address)
	if u, err := url.Parse(address); err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return "", errors.New("want a URL that begins with http:// or https:// and names a host")
	}
	return address, nil
}

// maxHeaderFile is the maximum size of a header file, in bytes.
const maxHeaderFile = 64 << 10

// headerLine matches a header field (RFC 9110, section 5).
var headerLine = regexp.MustCompile("^([-!#$%&'*+.^_`|~0-9A-Za-z]+):[ \t]*([^\x00-\x08\x0a-\x1f\x7f]*)$")

// Headers reads HeaderFile, which has one "Name: value" on each line. The error never quotes the content.
func (c *Config) Headers() (http.Header, error) {
	headers := make(http.Header)
	if c.HeaderFile == "" {
		return headers, nil
	}
	f, err := secretfile.Open(c.HeaderFile)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxHeaderFile+1))
	if err != nil {
		return nil, fmt.Errorf("read header file: %w", err)
	}
	if len(data) > maxHeaderFile {
		return nil, fmt.Errorf("header file %s is longer than %d bytes", c.HeaderFile, maxHeaderFile)
	}
	for i, line := range strings.Split(textfile.Decode(data), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		field := headerLine.FindStringSubmatch(line)
		if field == nil {
			return nil, fmt.Errorf("line %d of %s does not have the form Name: value", i+1, c.HeaderFile)
		}
		headers.Add(field[1], field[2])
	}
	return headers, nil
}
