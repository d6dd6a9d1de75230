-- A transaction that selects a tenant, and reads tables whose policies show only that tenant's rows. All tenants have
-- the same keys, so a policy that admits too much yields several rows, and \gset fails unless there is exactly one.
\set tenant random(1, 100)
BEGIN;
SELECT set_config('app.tenant', :tenant, true);
{{- range 3}}
\set aid random(1, 1000)
\set tid random(1, 10)
SELECT abalance, bbalance, tbalance, a.tenant AS a, b.tenant AS b, t.tenant AS t
  FROM tenant_accounts a JOIN tenant_branches b USING (bid) JOIN tenant_tellers t ON t.tid = :tid WHERE aid = :aid \gset
\if :a != :tenant or :b != :tenant or :t != :tenant
DO $$ BEGIN RAISE 'a transaction has read a row of another tenant'; END $$;
\endif
{{- end}}
COMMIT;
