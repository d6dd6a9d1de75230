package agent

import "strings"

// SetupSQL returns the statements with which a superuser grants the replication role the privileges that an
// agent needs on other servers. The statements are idempotent. The agent needs privileges to:
//   - read files with pg_rewind (PostgreSQL manual, "pg_rewind", "Notes");
//   - read the sizes of tablespaces before a rebuild;
//   - run a checkpoint before a rewind. The caller grants CheckpointRole for that. Before PostgreSQL 15, the
//     agent of the other server runs the checkpoint after its promotion instead.
//
// The caller must quote role as an identifier.
func SetupSQL(role string) string {
	return strings.ReplaceAll(`GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_dir(text, boolean, boolean) TO ROLE;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_stat_file(text, boolean) TO ROLE;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_read_binary_file(text) TO ROLE;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean) TO ROLE;
GRANT pg_read_all_stats TO ROLE;
`, "TO ROLE", "TO "+role)
}

// CheckpointRole is the predefined role that permits CHECKPOINT, from PostgreSQL 15 on. It is granted to the
// replication role if it exists.
const CheckpointRole = "pg_checkpoint"
