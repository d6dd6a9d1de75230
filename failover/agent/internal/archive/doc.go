// Package archive prevents holes in the WAL archive when the primary changes.
//
// With archive_mode = on, only the primary archives, and a standby marks all WAL that it receives as
// archived. WAL that a primary has not archived when it is replaced would therefore be missing from the
// archive. Two agents prevent that, independently of each other:
//
//  1. The agent of a standby tracks how far the primary has archived, and retains the WAL from there on.
//     After a promotion it hands that WAL to its server's archiver, or reports a hole in the archive
//     (inherited.go).
//  2. If the old primary comes back, its agent archives the files that the server left unarchived
//     (kept.go).
//
// An agent discards a file that the archive needs only if another server reports that it has archived the
// file (cluster.Archived). A failure of archive_command does not prove that the archive has the file: the
// archive may be full, or may hold a truncated copy.
package archive
