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
	"github.com/pgproxy/pgproxy/internal/postgres/sqlquote"
	"github.com/pgproxy/pgproxy/proxy"
	"github.com/pgproxy/pgproxy/proxy/backend"
)

// maxRoleName is the maximum length of a role name in bytes (NAMEDATALEN - 1). PostgreSQL truncates longer
// names.
const maxRoleName = 63

// setupSQLCommand implements pgproxy setup-sql. It prints SQL that an administrator runs once on the primary,
// in the database monitor.database.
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

In a database with the trigger, PostgreSQL rejects PREPARE TRANSACTION for a transaction that has
changed the schema.

On a cloud database without a superuser, run the SQL as a role with CREATEROLE. It skips the steps
that this role may not take, and prints a warning for each that says what is lost. Without the
function that looks up password verifiers, list the users in auth.user_file.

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

// setupSQL returns the SQL that sets up the monitor role. It is idempotent and works on PostgreSQL 13 to 19.
func setupSQL(role string) string {
	return `-- Creates pgproxy's monitor role and its privileges, the function that looks up password
-- verifiers, and the event trigger that reports schema changes.
-- Run this on the primary, in the database monitor.database, as a superuser or a role with CREATEROLE.
-- A step that the role may not take is skipped with a warning.
-- It is safe to run again. It sets no password.
` + beginSQL(role) + statisticsSQL(role) + quietSQL(role) + lookupSQL(role) + eventTriggerSQL() + "COMMIT;\n"
}

// triggerSQL returns the part of setupSQL that is needed in every database that clients use.
func triggerSQL(role string) string {
	return `-- Lets pgproxy's monitor role connect to this database, and creates the event trigger that reports
-- schema changes. Run this on the primary, as a superuser if there is one. It is safe to run again.
` + beginSQL(role) + eventTriggerSQL() + "COMMIT;\n"
}

// optionalStep is a part of the setup that an administrator who is no superuser may lack the privileges for.
// Cloud providers allow different parts, so the SQL tries each one instead of checking the role's attributes.
type optionalStep struct {
	sql string
	// unless is an SQL condition that is true if the step's result is there although the step was refused.
	unless string
	// warning and hint tell the administrator what is lost without the step, and what to do.
	warning, hint string
}

// String returns SQL that runs the step. If a privilege is missing, it undoes the step and raises a warning.
func (s optionalStep) String() string {
	return "\nDO " + dollarQuote(fmt.Sprintf(`
BEGIN
  EXECUTE %s;
EXCEPTION WHEN insufficient_privilege THEN
  IF NOT (%s) THEN
    RAISE WARNING USING MESSAGE = %s,
      DETAIL = SQLERRM, HINT = %s;
  END IF;
END
`, dollarQuote("\n"+s.sql), s.unless, sqlquote.Literal(s.warning), sqlquote.Literal(s.hint))) + ";\n"
}

// statisticsSQL returns SQL that lets the monitor role see replication and the sessions of other roles.
func statisticsSQL(role string) string {
	return optionalStep{
		sql:     fmt.Sprintf("GRANT pg_monitor TO %s;\n", pgx.Identifier{role}.Sanitize()),
		unless:  fmt.Sprintf("pg_has_role(%s, 'pg_read_all_stats', 'USAGE')", sqlquote.Literal(role)),
		warning: "pg_monitor was not granted: " + backend.WithoutStatistics,
		hint:    "Grant pg_monitor to the monitor role with the provider's tools, if it has any.",
	}.String()
}

// quietSQL returns SQL that keeps the monitor role's statements out of the server log. It leaves a superuser
// unchanged, because people are likely to use that role too.
func quietSQL(role string) string {
	return optionalStep{
		sql: "-- The monitor role runs queries every second, so keep them out of the server log.\nDO " + dollarQuote(fmt.Sprintf(`
BEGIN
  IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = %[1]s) THEN
    ALTER ROLE %[2]s SET log_statement = 'none';
    ALTER ROLE %[2]s SET log_duration = off;
    ALTER ROLE %[2]s SET log_min_duration_statement = -1;
    ALTER ROLE %[2]s SET log_min_duration_sample = -1;
  END IF;
END
`, sqlquote.Literal(role), pgx.Identifier{role}.Sanitize())) + ";\n",
		unless:  "current_setting('log_statement') <> 'all' AND NOT current_setting('log_duration')::boolean AND current_setting('log_min_duration_statement') <> '0'",
		warning: "the monitor role's log settings were not changed: the server log will show its queries, several each second",
		hint:    "Log statements for the applications' roles or databases instead of the whole server.",
	}.String()
}

// lookupSQL returns SQL that creates the function for the auth query. The function is dropped and recreated each
// time. This guarantees that the role that runs the SQL owns it and that it is granted only to the monitor role.
func lookupSQL(role string) string {
	return optionalStep{
		sql: fmt.Sprintf(`SELECT rolpassword FROM pg_authid LIMIT 0; -- fails if the function's owner could not read it
CREATE SCHEMA IF NOT EXISTS pgproxy;
ALTER SCHEMA pgproxy OWNER TO CURRENT_USER;
REVOKE ALL ON SCHEMA pgproxy FROM PUBLIC;
GRANT USAGE ON SCHEMA pgproxy TO %[1]s;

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
GRANT EXECUTE ON FUNCTION pgproxy.user_lookup(text) TO %[1]s;
`, pgx.Identifier{role}.Sanitize()),
		unless: fmt.Sprintf(`EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
      WHERE n.nspname = 'pgproxy' AND p.proname = 'user_lookup' AND has_function_privilege(%s, p.oid, 'EXECUTE'))`, sqlquote.Literal(role)),
		warning: "the function for the auth query was not created: pgproxy cannot look up passwords, so only the users in auth.user_file can log in",
		hint:    "List the users in auth.user_file, and set auth.user_file_only. See docs/cloud.md.",
	}.String()
}

// eventTriggerSQL returns SQL that creates the event triggers in the current database.
func eventTriggerSQL() string {
	return optionalStep{
		sql:    proxy.DDLTriggerSQL,
		unless: "(SELECT count(*) = 2 FROM pg_event_trigger WHERE evtname IN ('pgproxy_ddl', 'pgproxy_drop') AND evtenabled = 'A')",
		warning: "the event trigger was not created: pgproxy needs up to 10 s to notice a schema change that does not pass through it, " +
			"and in transaction mode it resets the server connection after each write",
		hint: "pgproxy works without the trigger. Run schema changes through pgproxy, or lower balance.catalog_refresh.",
	}.String()
}

// beginSQL returns SQL that begins a transaction, verifies that an administrator runs it, creates the role if
// necessary and grants it CONNECT.
func beginSQL(role string) string {
	create := fmt.Sprintf(`
BEGIN
  IF NOT (SELECT rolsuper OR rolcreaterole FROM pg_roles WHERE rolname = current_user) THEN
    RAISE EXCEPTION 'this must be run by a superuser or a role with CREATEROLE, not by %%', current_user;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = %[1]s) THEN
    CREATE ROLE %[2]s LOGIN;
  END IF;
  IF has_database_privilege(current_database(), 'CONNECT WITH GRANT OPTION') THEN
    EXECUTE format('GRANT CONNECT ON DATABASE %%I TO %%I', current_database(), %[1]s);
  ELSIF NOT has_database_privilege(%[1]s, current_database(), 'CONNECT') THEN
    RAISE WARNING 'CONNECT was not granted: the monitor role cannot connect to this database'
      USING HINT = 'Grant it as the owner of the database. It is required for monitor.database.';
  END IF;
END
`, sqlquote.Literal(role), pgx.Identifier{role}.Sanitize())
	return fmt.Sprintf(`BEGIN;
SET LOCAL search_path = pg_catalog, pg_temp;
SET LOCAL client_min_messages = warning;

DO %s;
`, dollarQuote(create))
}

// replicationSQL returns the SQL that sets up the role with which standbys and agents connect to other
// servers. It is idempotent and works on PostgreSQL 13 to 19. It needs a superuser.
func replicationSQL(role string) string {
	do := fmt.Sprintf(`
BEGIN
  IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN
    RAISE EXCEPTION 'the replication role must be set up by a superuser, not by %%', current_user
      USING HINT = 'Leave out --replication unless pgproxy manages the servers.';
  END IF;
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
