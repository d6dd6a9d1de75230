package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/sqlquote"
	"github.com/pgproxy/pgproxy/proxy"
)

// maxRoleName is the maximum length of a role name in bytes (NAMEDATALEN - 1). PostgreSQL truncates longer
// names.
const maxRoleName = 63

// setupSQLCommand implements pgproxy setup-sql. It prints SQL that a superuser runs once on the primary, in
// the database monitor.database.
type setupSQLCommand struct {
	User        string // name of the monitor role (monitor.user)
	Replication string // name of the replication role (agent.replication.user); empty to omit it
	TriggerOnly bool   // print only the SQL for an additional database
	Stdout      io.Writer
}

func newSetupSQLCommand() *cobra.Command {
	var c setupSQLCommand
	var configFile, cluster string
	cmd := &cobra.Command{
		Use:   "setup-sql",
		Short: "Print the SQL that creates the roles and functions that pgproxy needs",
		Long: `Print the SQL that creates the monitor role, grants its privileges, and creates the function
that looks up password verifiers. Run it once as a superuser on the primary, in the database
monitor.database:

    pgproxy setup-sql | psql -h PRIMARY -U postgres -d postgres

The SQL also creates an event trigger that notifies pgproxy of schema changes in that database.
Create the trigger in every other database that clients use:

    pgproxy setup-sql --trigger-only | psql -h PRIMARY -U postgres -d DATABASE

The pgproxy log and "pgproxy check" list the databases in which the trigger is missing. In a
database with the trigger, PostgreSQL rejects PREPARE TRANSACTION for a transaction that has
changed the schema.

With --replication, the SQL also creates the role for standbys, base backups and rewinds
(agent.replication.user), and grants the privileges that pg_rewind needs. These grants must
exist in the database postgres.

The SQL is safe to run again. It sets no passwords, so set them with \password in psql.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stdout = cmd.OutOrStdout()
			if given := cmd.Flags().Changed; given("cluster") || given("config") {
				if given("user") {
					return usageError{errors.New("--user cannot be combined with --cluster or --config")}
				}
				if err := c.useMonitorOf(configFile, cluster); err != nil {
					return err
				}
			}
			return c.Run()
		},
	}
	cmd.Flags().StringVar(&c.User, "user", "pgproxy", "name of the monitor role (monitor.user)")
	cmd.Flags().BoolVar(&c.TriggerOnly, "trigger-only", false, "print only the SQL for an additional database: the event trigger and the CONNECT privilege")
	cmd.Flags().StringVar(&c.Replication, "replication", "", "also create the replication role with this name (agent.replication.user)")
	cmd.Flags().StringVar(&cluster, "cluster", configs.MainCluster, "take the name of the monitor role from this cluster of the configuration file")
	cmd.Flags().StringVarP(&configFile, "config", "c", serviceConfigFile, "path of the configuration file, which is read only if this flag or --cluster is given")
	return cmd
}

// useMonitorOf sets User to the monitor role of a cluster. It accepts a file with errors, because the password
// files may not exist before the roles do.
func (c *setupSQLCommand) useMonitorOf(configFile, cluster string) error {
	f, err := readConfig(configFile)
	if err != nil {
		return err
	}
	cfg, err := findCluster(f, cluster)
	if err == nil {
		c.User = cfg.Monitor.User
	}
	return err
}

// Run prints the SQL.
func (c *setupSQLCommand) Run() error {
	switch {
	case c.User == "":
		return usageError{errors.New("--user is empty")}
	case len(c.User) > maxRoleName:
		return usageError{fmt.Errorf("--user is longer than %d bytes", maxRoleName)}
	case len(c.Replication) > maxRoleName:
		return usageError{fmt.Errorf("--replication is longer than %d bytes", maxRoleName)}
	case c.TriggerOnly && c.Replication != "":
		return usageError{errors.New("--trigger-only cannot be combined with --replication")}
	}
	sql := setupSQL(c.User)
	if c.TriggerOnly {
		sql = triggerSQL(c.User)
	}
	if c.Replication != "" {
		sql += replicationSQL(c.Replication)
	}
	if _, err := io.WriteString(c.Stdout, sql); err != nil {
		return fmt.Errorf("print SQL: %w", err)
	}
	return nil
}

// setupSQL returns the SQL that sets up the monitor role. It is idempotent and works on PostgreSQL 13 to 18.
//
// The lookup function is dropped and recreated each time. This guarantees that the superuser who runs the SQL
// owns it and that it is granted only to the monitor role.
func setupSQL(role string) string {
	return fmt.Sprintf(`-- Creates pgproxy's monitor role and its privileges, the function that looks up password
-- verifiers, and the event trigger that reports schema changes.
-- Run this as a superuser on the primary, in the database monitor.database.
-- It is safe to run again. It sets no password.
%[1]s
GRANT pg_monitor TO %[2]s;
-- The monitor role runs queries every second, so keep them out of the server log.
%[4]s
CREATE SCHEMA IF NOT EXISTS pgproxy;
ALTER SCHEMA pgproxy OWNER TO CURRENT_USER;
REVOKE ALL ON SCHEMA pgproxy FROM PUBLIC;
GRANT USAGE ON SCHEMA pgproxy TO %[2]s;

DROP FUNCTION IF EXISTS pgproxy.user_lookup(text);
CREATE FUNCTION pgproxy.user_lookup(name text)
RETURNS TABLE (rolname text, verifier text, can_login boolean, valid_until timestamptz)
LANGUAGE sql STABLE ROWS 1 SECURITY DEFINER
SET search_path = pg_catalog, pg_temp
AS $$
  SELECT a.rolname::text, a.rolpassword, a.rolcanlogin, a.rolvaliduntil
  FROM pg_catalog.pg_authid AS a
  WHERE a.rolname = $1
$$;
REVOKE ALL ON FUNCTION pgproxy.user_lookup(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION pgproxy.user_lookup(text) TO %[2]s;

%[3]sCOMMIT;
`, beginSQL(role), pgx.Identifier{role}.Sanitize(), proxy.DDLTriggerSQL, quietSQL(role))
}

// quietSQL returns SQL that keeps the monitor role's statements out of the server log. It leaves a superuser
// unchanged, because people are likely to use that role too.
func quietSQL(role string) string {
	name := pgx.Identifier{role}.Sanitize()
	return "DO " + dollarQuote(fmt.Sprintf(`
BEGIN
  IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = %[1]s) THEN
    ALTER ROLE %[2]s SET log_statement = 'none';
    ALTER ROLE %[2]s SET log_duration = off;
    ALTER ROLE %[2]s SET log_min_duration_statement = -1;
    ALTER ROLE %[2]s SET log_min_duration_sample = -1;
  END IF;
END
`, sqlquote.Literal(role), name)) + ";\n"
}

// triggerSQL returns the part of setupSQL that is needed in every database that clients use.
func triggerSQL(role string) string {
	return fmt.Sprintf(`-- Lets pgproxy's monitor role connect to this database, and creates the event trigger that reports
-- schema changes. Run this as a superuser on the primary. It is safe to run again.
%s
%sCOMMIT;
`, beginSQL(role), proxy.DDLTriggerSQL)
}

// beginSQL returns SQL that begins a transaction, verifies that a superuser runs it, creates the role if
// necessary and grants it CONNECT.
func beginSQL(role string) string {
	check := fmt.Sprintf(`
BEGIN
  IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN
    RAISE EXCEPTION 'this must be run by a superuser, not by %%', current_user;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %[1]s) THEN
    CREATE ROLE %[2]s LOGIN;
  END IF;
  EXECUTE format('GRANT CONNECT ON DATABASE %%I TO %%I', current_database(), %[1]s);
END
`, sqlquote.Literal(role), pgx.Identifier{role}.Sanitize())
	return fmt.Sprintf(`BEGIN;
SET LOCAL search_path = pg_catalog, pg_temp;
SET LOCAL client_min_messages = warning;

DO %s;
`, dollarQuote(check))
}

// replicationSQL returns the SQL that sets up the role with which standbys and agents connect to other
// servers. It is idempotent and works on PostgreSQL 13 to 18. It must follow setupSQL, which checks for a
// superuser.
func replicationSQL(role string) string {
	do := fmt.Sprintf(`
BEGIN
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %[1]s) THEN
    CREATE ROLE %[2]s LOGIN REPLICATION;
  END IF;
  IF EXISTS (SELECT FROM pg_roles WHERE rolname = %[3]s) THEN
    GRANT %[4]s TO %[2]s;
  END IF;
END
`, sqlquote.Literal(role), pgx.Identifier{role}.Sanitize(), sqlquote.Literal(agent.CheckpointRole), pgx.Identifier{agent.CheckpointRole}.Sanitize())
	return fmt.Sprintf(`
-- The role for standbys, base backups and rewinds.
BEGIN;
SET LOCAL search_path = pg_catalog, pg_temp;
DO %s;
%sCOMMIT;
`, dollarQuote(do), agent.SetupSQL(pgx.Identifier{role}.Sanitize()))
}

// dollarQuote dollar-quotes text with a tag that does not occur in it (PostgreSQL manual, 4.1.2.4).
func dollarQuote(text string) string {
	tag := "$do$"
	for i := 0; strings.Contains(text, tag); i++ {
		tag = fmt.Sprintf("$do%d$", i)
	}
	return tag + text + tag
}
