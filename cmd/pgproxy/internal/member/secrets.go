package member

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/identity"
)

// secrets holds the contents of the configuration's secret files, except the monitor password, which package
// proxy keeps.
type secrets struct {
	// members holds the secrets from watchdog.secret_file, or nil without a watchdog. This member
	// authenticates with the first one, and also accepts the others.
	members     []string
	token       string
	replication string
}

// errWeakSecret rejects a guessable secret. Any client that can connect could test guesses against it
// offline.
var errWeakSecret = errors.New("the secret is too easy to guess; generate one with pgproxy keygen")

// readSecrets reads the secret files of a configuration.
func readSecrets(c *configs.Config) (s secrets, err error) {
	if c.Watchdog != nil {
		if s.members, err = readMemberKeys(c.Watchdog.SecretFile); err != nil {
			return s, fmt.Errorf("read watchdog.secret_file: %w", err)
		}
	}
	if s.token, err = readToken(c.PCP.TokenFile); err != nil {
		return s, fmt.Errorf("read pcp.token_file: %w", err)
	}
	if c.Agent != nil {
		s.replication, err = readSecret("agent.replication.password_file", c.Agent.Replication.PasswordFile)
	}
	return s, err
}

// readMemberKeys reads the one or two secrets in watchdog.secret_file. A weak secret is accepted if
// the file also has a strong one, so that it can be rotated.
func readMemberKeys(file string) ([]string, error) {
	keys, err := secretfile.ReadKeys(file)
	if err == nil {
		err = checkKeys(file, keys...)
	}
	if errors.Is(err, errWeakSecret) {
		err = fmt.Errorf("%w; to replace it without downtime, add the new secret on a second line", err)
	}
	return keys, err
}

// readToken reads the operator token, or returns "" if file is empty.
func readToken(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	token, err := secretfile.ReadKey(file)
	if err == nil {
		err = checkKeys(file, token)
	}
	return token, err
}

// checkKeys returns an error if a secret is too short to derive an identity from, and errWeakSecret if none
// of the secrets is strong.
func checkKeys(file string, keys ...string) error {
	for _, key := range keys {
		if err := identity.CheckLength([]byte(key)); err != nil {
			return fmt.Errorf("secret file %s: %w", file, err)
		}
	}
	if !slices.ContainsFunc(keys, identity.Strong) {
		return fmt.Errorf("secret file %s: %w", file, errWeakSecret)
	}
	return nil
}

// alsoTrusted returns the secrets, other than its own, that this member accepts from other members.
func (s *secrets) alsoTrusted() [][]byte {
	var all [][]byte
	for _, other := range s.members[1:] {
		all = append(all, []byte(other))
	}
	return all
}

// prepareSecrets prepares the switch to next and returns a function that completes it. That function cannot
// fail.
func (m *member) prepareSecrets(next secrets) (use func(), err error) {
	old := m.secrets
	useMembers, useToken, usePageToken := func() {}, func() {}, func() {}
	if !slices.Equal(old.members, next.members) && m.identity != nil && next.members != nil {
		if useMembers, err = m.identity.Prepare([]byte(next.members[0]), next.alsoTrusted()...); err != nil {
			return nil, fmt.Errorf("load watchdog.secret_file: %w", err)
		}
	}
	if old.token != next.token && m.main.operator != nil && old.token != "" && next.token != "" {
		if useToken, err = m.main.operator.PrepareToken(next.token); err != nil {
			return nil, err
		}
	}
	if old.token != next.token && m.main.page != nil && old.token != "" && next.token != "" {
		if usePageToken, err = m.main.page.PrepareToken(next.token); err != nil {
			return nil, err
		}
	}
	// This step comes last because it takes effect immediately: it writes the password file that PostgreSQL
	// reads.
	if old.replication != next.replication && m.agent != nil && old.replication != "" && next.replication != "" {
		if err := m.agent.UsePassword(next.replication); err != nil {
			return nil, fmt.Errorf("apply agent.replication.password_file: %w", err)
		}
	}
	return func() {
		useMembers()
		useToken()
		usePageToken()
		m.secrets = next
	}, nil
}
