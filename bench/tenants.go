package main

import (
	"context"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

// tenantSchema creates the tables of files/row-security.sql. The application's role does not own them, so the policies
// apply to it.
const tenantSchema = `
CREATE TABLE tenant_accounts (tenant int, aid int, bid int, abalance int DEFAULT 0, PRIMARY KEY (tenant, aid));
CREATE TABLE tenant_branches (tenant int, bid int, bbalance int DEFAULT 0, PRIMARY KEY (tenant, bid));
CREATE TABLE tenant_tellers (tenant int, tid int, tbalance int DEFAULT 0, PRIMARY KEY (tenant, tid));
INSERT INTO tenant_accounts SELECT tenant, n, n % 10 + 1 FROM generate_series(1, 100) tenant, generate_series(1, 1000) n;
INSERT INTO tenant_branches SELECT tenant, n FROM generate_series(1, 100) tenant, generate_series(1, 10) n;
INSERT INTO tenant_tellers SELECT tenant, n FROM generate_series(1, 100) tenant, generate_series(1, 10) n;
CREATE POLICY own ON tenant_accounts USING (tenant = current_setting('app.tenant')::int);
CREATE POLICY own ON tenant_branches USING (tenant = current_setting('app.tenant')::int);
CREATE POLICY own ON tenant_tellers USING (tenant = current_setting('app.tenant')::int);
ALTER TABLE tenant_accounts ENABLE ROW LEVEL SECURITY;
ALTER TABLE tenant_branches ENABLE ROW LEVEL SECURITY;
ALTER TABLE tenant_tellers ENABLE ROW LEVEL SECURITY;
GRANT SELECT ON ` + tenantTables + ` TO ` + pgtest.AppUser

const tenantTables = "tenant_accounts, tenant_branches, tenant_tellers"

// addTenants is a setup that creates the tables with row security. The other cases run in a database without policies.
func addTenants(ctx context.Context, b *testbed) (undo func() error, err error) {
	undo = func() error {
		return b.Primary().Exec(context.WithoutCancel(ctx), pgtest.AppDatabase, "DROP TABLE IF EXISTS "+tenantTables)
	}
	if err := b.Primary().Exec(ctx, pgtest.AppDatabase, tenantSchema); err != nil {
		return undo, err
	}
	return undo, b.Primary().Exec(ctx, pgtest.AppDatabase, "VACUUM (FREEZE, ANALYZE) "+tenantTables)
}
