package local

import (
	"regexp"

	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
	"github.com/pgproxy/pgproxy/internal/text/conceal"
)

// unparsedToken matches the part of a malformed line that the server quotes. The settings lack the value of such a line.
var unparsedToken = regexp.MustCompile(`near token "(.*?)"(?:$|[;\s])`)

// Conceal removes the secret values of the server's settings from text, which the server or one of its programs has printed.
// All such text passes through it before it becomes part of an error.
func (s *Server) Conceal(text string) string {
	// After an error, the results have what could be read.
	settings, _ := s.FileSettings()
	host, _ := s.NextStartup()
	secrets := pgconf.Secrets(settings, host.Options...)
	for _, m := range unparsedToken.FindAllStringSubmatch(text, -1) {
		secrets = append(secrets, m[1])
	}
	return conceal.In(text, secrets...)
}
