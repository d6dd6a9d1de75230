package catalog

// ddlChannel is the channel on which the event trigger sends notifications.
const ddlChannel = "pgproxy_ddl"

// ddlNewSettings is the notification payload for DDL that may add code that changes settings. Examples are a
// function that runs SET, and a call of set_config in a column default or a check constraint.
const ddlNewSettings = "settings"

// TriggerSQL creates the event triggers that notify pgproxy of each schema change in a database. A
// superuser must run it in that database, in a transaction whose search_path is pg_catalog. It is idempotent
// and works on PostgreSQL 13 to 19.
//
//  1. The triggers ignore temporary objects, commands that did nothing (IF NOT EXISTS), and commands that
//     change no definition.
//  2. An error inside the trigger function counts as a schema change and does not fail the command.
//  3. The function is in the schema pgproxy, so pg_dump includes it with the triggers. A dump that a
//     superuser restores keeps reporting changes.
//  4. The triggers fire in every session, regardless of session_replication_role.
//  5. A transaction that has caused a notification cannot be prepared for two-phase commit, because
//     PostgreSQL forbids PREPARE TRANSACTION after NOTIFY.
const TriggerSQL = `-- What tells pgproxy of schema changes. To remove it: DROP EVENT TRIGGER pgproxy_ddl, pgproxy_drop.
CREATE SCHEMA IF NOT EXISTS pgproxy;
ALTER SCHEMA pgproxy OWNER TO CURRENT_USER;
CREATE OR REPLACE FUNCTION pgproxy.notify_ddl() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $ddl$
DECLARE
  changed boolean;
  settings boolean := false;
BEGIN
  BEGIN
    IF TG_EVENT = 'sql_drop' THEN
      changed := EXISTS (SELECT FROM pg_event_trigger_dropped_objects() WHERE original AND NOT is_temporary);
    ELSE
      changed := TG_TAG = 'DROP OWNED' OR EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands()
        WHERE schema_name IS DISTINCT FROM 'pg_temp' AND command_tag NOT IN ('REFRESH MATERIALIZED VIEW', 'REINDEX', 'COMMENT'));
      settings := current_query() ~* 'set_config' OR EXISTS (
        SELECT FROM pg_event_trigger_ddl_commands() c
        LEFT JOIN pg_proc p ON c.classid = 'pg_proc'::regclass AND p.oid = c.objid
        LEFT JOIN pg_language l ON l.oid = p.prolang
        WHERE c.command_tag LIKE '%EXTENSION' OR l.lanname NOT IN ('sql', 'plpgsql')
          OR p.prosrc ~* '(^|[^a-z0-9_])(set|set_config|execute)([^a-z0-9_]|$)');
    END IF;
  EXCEPTION WHEN OTHERS THEN
    changed := true;
    settings := true;
  END;
  IF changed THEN
    PERFORM pg_notify('pgproxy_ddl', CASE WHEN settings THEN 'settings' ELSE '' END);
  END IF;
END
$ddl$;

-- It runs in the sessions of superusers, so that nobody else may change it.
ALTER FUNCTION pgproxy.notify_ddl() OWNER TO CURRENT_USER;

DO $ddl$
BEGIN
  IF NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'pgproxy_ddl') THEN
    CREATE EVENT TRIGGER pgproxy_ddl ON ddl_command_end EXECUTE FUNCTION pgproxy.notify_ddl();
  END IF;
  IF NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'pgproxy_drop') THEN
    CREATE EVENT TRIGGER pgproxy_drop ON sql_drop EXECUTE FUNCTION pgproxy.notify_ddl();
  END IF;
END
$ddl$;
ALTER EVENT TRIGGER pgproxy_ddl ENABLE ALWAYS;
ALTER EVENT TRIGGER pgproxy_drop ENABLE ALWAYS;
`

// ddlTriggerQuery checks that the event triggers report all DDL: both exist, are enabled always, have no tag
// filter, and call a function that belongs to a superuser or to the trigger's owner. Cloud providers let their
// administrator role create event triggers although it is no superuser.
const ddlTriggerQuery = `
SELECT count(*) = 2 AND coalesce(pg_catalog.current_setting('event_triggers', true), 'on') = 'on'
FROM pg_catalog.pg_event_trigger t
JOIN pg_catalog.pg_proc p ON p.oid = t.evtfoid
JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
WHERE (t.evtname, t.evtevent) IN (('pgproxy_ddl', 'ddl_command_end'), ('pgproxy_drop', 'sql_drop'))
  AND t.evtenabled = 'A' AND t.evttags IS NULL
  AND p.proname = 'notify_ddl' AND n.nspname = 'pgproxy'
  AND (p.proowner = t.evtowner OR (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.oid = p.proowner))`
