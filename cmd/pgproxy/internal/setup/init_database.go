package setup

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/postgres/pgproc"
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/proxy/auth"
)

// roleComment marks the roles that init has created, and whose passwords it may therefore replace.
const roleComment = "Created by pgproxy init"

// A serverState is the part of a running server's state that the plans of init and join depend on.
type serverState struct {
	Standby    bool              `json:"standby"`
	Settings   map[string]string `json:"settings"`  // current values
	Fixed      []string          `json:"fixed"`     // settings from the postmaster's command line
	Pending    []string          `json:"pending"`   // settings that wait for a restart
	Roles      map[string]string `json:"roles"`     // comment of each role
	MD5Roles   []string          `json:"md5_roles"` // roles that can log in, but have no SCRAM verifier
	Databases  []string          `json:"databases"` // databases that accept connections, without templates
	Slots      int               `json:"slots"`
	HBARules   []string          `json:"hba_rules"` // type and method of each rule in the HBA file
	HBAErrors  []string          `json:"hba_errors"`
	HBAEdited  bool              `json:"hba_edited"`  // the HBA file has changed since the server last read it
	Streams    bool              `json:"streams"`     // the server is a standby and receives WAL
	SenderHost string            `json:"sender_host"` // host from which a standby streams
	SystemID   int64             `json:"system_id"`

	FeedbackSet bool     `json:"feedback_set"` // a file or the command line sets hot_standby_feedback
	Superuser   string   `json:"superuser"`    // the role that runs the query
	LookupRoles []string `json:"lookup_roles"` // roles to which a superuser has granted pgproxy.user_lookup
}

const serverStateQuery = `SELECT json_build_object(
  'standby', pg_is_in_recovery(),
  'settings', (SELECT json_object_agg(name, setting) FROM pg_settings),
  'fixed', ARRAY(SELECT name FROM pg_settings WHERE source = 'command line'),
  'pending', ARRAY(SELECT name FROM pg_settings WHERE pending_restart),
  'feedback_set', EXISTS (SELECT FROM pg_file_settings WHERE lower(name) = 'hot_standby_feedback')
    OR EXISTS (SELECT FROM pg_settings WHERE name = 'hot_standby_feedback' AND source = 'command line'),
  'roles', (SELECT json_object_agg(rolname, coalesce(shobj_description(oid, 'pg_authid'), '')) FROM pg_roles),
  'superuser', current_user,
  'lookup_roles', ARRAY(SELECT pg_get_userbyid(grantee) FROM pg_proc p JOIN pg_roles r ON r.oid = proowner, aclexplode(proacl)
    WHERE p.oid = to_regprocedure('pgproxy.user_lookup(text)') AND rolsuper AND grantee NOT IN (0, proowner) ORDER BY 1),
  'md5_roles', ARRAY(SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolpassword LIKE 'md5%' ORDER BY 1),
  'databases', ARRAY(SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datname <> 'template1' AND datconnlimit <> -2 ORDER BY 1),
  'slots', (SELECT count(*) FROM pg_replication_slots),
  'hba_rules', ARRAY(SELECT type || ' ' || auth_method FROM pg_hba_file_rules WHERE type IS NOT NULL),
  'hba_errors', ARRAY(SELECT format('line %s: %s', line_number, error) FROM pg_hba_file_rules WHERE type IS NULL),
  'hba_edited', (pg_stat_file(current_setting('hba_file'))).modification > pg_conf_load_time(),
  'streams', EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'),
  'sender_host', (SELECT sender_host FROM pg_stat_wal_receiver),
  'system_id', (SELECT system_identifier FROM pg_control_system()))`

func inspectServer(ctx context.Context, s *host.Server) (found serverState, err error) {
	if err := s.Query(ctx, "postgres", serverStateQuery, &found); err != nil {
		return found, fmt.Errorf("connect to PostgreSQL: %w\n%s", err, s.LoginAdvice())
	}
	if other := found.Settings["data_directory"]; !pgproc.SameFile(other, s.DataDirectory) {
		return found, fmt.Errorf("the server on port %d has the data directory %s, not %s; check --data-directory", s.Port, other, s.DataDirectory)
	}
	if other := found.Settings["config_file"]; !pgproc.SameFile(other, s.ConfigFile) {
		return found, fmt.Errorf("the server does not use %s; add --postgresql-conf %s", s.ConfigFile, other)
	}
	return found, nil
}

// otherMonitors returns the monitor roles of other installations of pgproxy that use this server.
func (found serverState) otherMonitors(own string) []string {
	return slices.DeleteFunc(slices.Clone(found.LookupRoles), func(role string) bool { return role == own })
}

// roleStep returns the step that creates pgproxy's roles. A repeated step chooses new passwords, which is safe
// because no configuration refers to them yet. mark is the comment that the roles get.
func (c *Init) roleStep(s *host.Server, found serverState, mark string) (dialog.Step, error) {
	roles := []struct{ name, flag, options, file string }{
		{c.MonitorUser, "--monitor-user", "LOGIN", host.MonitorPasswordFile},
		{c.ReplicationUser, "--replication-user", "LOGIN REPLICATION", host.ReplicationPasswordFile},
	}
	step := dialog.Step{Title: fmt.Sprintf("Create the roles %s and %s with random passwords", c.MonitorUser, c.ReplicationUser)}
	grant := "grant them the privileges that pgproxy setup-sql --replication prints"
	if c.ReplicationUser == "" {
		roles, step.Title = roles[:1], "Create the role "+c.MonitorUser+" with a random password"
		grant = "grant it the privileges that pgproxy setup-sql prints"
	}
	for _, r := range roles {
		if comment, ok := found.Roles[r.name]; ok && comment != mark {
			return step, fmt.Errorf("the role %s already exists, and pgproxy init does not change its password; choose a new role with %s", r.name, r.flag)
		}
		step.Details = append(step.Details, fmt.Sprintf("write the password of %s to %s", r.name, r.file))
	}
	step.Details = append(step.Details, grant)
	var keep string // RolesSQL replaces the function.
	for _, role := range found.otherMonitors(c.MonitorUser) {
		step.Details = append(step.Details, "keep the password lookup of "+role+", which another pgproxy may use")
		keep += fmt.Sprintf("\nGRANT EXECUTE ON FUNCTION pgproxy.user_lookup(text) TO %s;", pgx.Identifier{role}.Sanitize())
	}
	step.Do = func(ctx context.Context) error {
		if err := os.MkdirAll(host.ConfigDirectory, 0o755); err != nil {
			return err
		}
		script := "BEGIN;\n"
		for _, r := range roles {
			password, name := rand.Text(), pgx.Identifier{r.name}.Sanitize()
			if err := hostfs.WriteFile(r.file, []byte(password+"\n"), s.Owner, 0o600); err != nil {
				return err
			}
			if _, ok := found.Roles[r.name]; !ok {
				script += fmt.Sprintf("CREATE ROLE %s; COMMENT ON ROLE %[1]s IS %s;\n", name, sqlquote.Literal(mark))
			}
			script += fmt.Sprintf("ALTER ROLE %s %s PASSWORD %s;\n", name, r.options, sqlquote.Literal(auth.HashPassword(password)))
		}
		_, err := s.SQL(ctx, "postgres", script+"COMMIT;\n"+c.RolesSQL+keep)
		return err
	}
	return step, nil
}

// triggerStep returns the step that installs the event triggers. It leaves out the templates, because a dump with
// the triggers cannot be restored into a database that has inherited them.
func (c *Init) triggerStep(s *host.Server, found serverState) dialog.Step {
	return dialog.Step{
		Title: "Install the event triggers that report schema changes, in every database except templates",
		Details: []string{
			fmt.Sprintf("%q", found.Databases),
			"PostgreSQL then rejects PREPARE TRANSACTION after a schema change",
			"a dump includes the triggers, which only a superuser can restore",
			"a later database works without them; pgproxy setup-sql --trigger-only adds them",
		},
		Do: func(ctx context.Context) error {
			for _, database := range found.Databases {
				if _, err := s.SQL(ctx, database, c.TriggerSQL); err != nil {
					return fmt.Errorf("database %q: %w", database, err)
				}
			}
			return nil
		},
	}
}
