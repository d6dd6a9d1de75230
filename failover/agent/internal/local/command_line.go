package local

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/failover/agent/internal/disk"
)

// An option on the postgres command line overrides all configuration files. The agent distinguishes three
// kinds of options:
//   - The host's options, such as those of a service unit. The agent remembers them and passes them when it
//     starts the server.
//   - The options of a manual start, for example for maintenance. The agent does not pass them again.
//   - The agent's own options: raised limits (datadir.StandbyLimits) and the port. The agent computes them at
//     each start.

// portOption is the prefix of the option with which the agent sets the port. PostgreSQL ignores case, so the
// agent uses upper case to recognize its own option.
const portOption = "--PORT="

func isOwnOption(option string) bool {
	return datadir.IsLimitOption(option) || strings.HasPrefix(option, portOption)
}

// portOptions returns the option that makes the server listen on the port of agent.connect. It returns nil if
// the server would do so anyway, or if either port cannot be determined. The configuration files can lack
// that port if it was set only through PGPORT, or if they were copied from a host with another port.
func (s *Server) portOptions(ctx context.Context, options []string) []string {
	cfg, err := s.ConnConfig()
	if err != nil {
		return nil
	}
	want := fmt.Sprint(cfg.Port)
	if port, err := s.ConfiguredValue(ctx, options, "port"); err != nil || port == want {
		// If the configuration files have an error, the server reports it when it starts.
		return nil
	}
	return []string{portOption + want}
}

// splitOptions groups the words of a command line into options with their values.
func splitOptions(words []string) (options [][]string) {
	const withValue = "BCcDdfhkNprStW" // options that take a value; see PostmasterMain in postmaster.c
	for len(words) > 0 {
		n := 1
		if w := words[0]; len(w) == 2 && w[0] == '-' && strings.Contains(withValue, w[1:]) && len(words) > 1 {
			n = 2
		}
		options, words = append(options, words[:n]), words[n:]
	}
	return options
}

// connectionOption matches an option that affects how clients can connect to the server.
var connectionOption = regexp.MustCompile(`^(-[hikpl]|(-c ?|--)(port|listen.addresses|unix.socket.\w+|hba.file|ident.file|data.directory|ssl[\w-]*)=)`)

// hostOptions returns the command-line options that the agent should reuse when it starts the server. seen
// holds the options of the running server, and known describes its previous start.
//
// All options are reused if there is no previous start, or if a service manager started the server. Otherwise
// this was a manual start, possibly for maintenance. Then an option is reused only if it was already known or
// affects how clients connect.
func hostOptions(known *Startup, seen []string, byService bool) []string {
	if known == nil || byService {
		return seen
	}
	var kept []string
	for _, option := range splitOptions(seen) {
		same := func(o []string) bool { return slices.Equal(o, option) }
		if slices.ContainsFunc(splitOptions(known.Options), same) || connectionOption.MatchString(strings.Join(option, " ")) {
			kept = append(kept, option...)
		}
	}
	return kept
}

// quotedOption matches an argument in postmaster.opts.
var quotedOption = regexp.MustCompile(` "[^"]*"`)

// ForgetOwnOptions removes the command-line options that the agent added (the port and raised limits) from
// postmaster.opts, so that pg_ctl restart does not reuse them.
func ForgetOwnOptions(dataDir string) error {
	path := filepath.Join(dataDir, "postmaster.opts")
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the server's command line: %w", err)
	}
	without := quotedOption.ReplaceAllStringFunc(string(content), func(quoted string) string {
		if isOwnOption(strings.Trim(quoted, ` "`)) {
			return ""
		}
		return quoted
	})
	if without == string(content) {
		return nil
	}
	return disk.WriteData(path, []byte(without))
}
