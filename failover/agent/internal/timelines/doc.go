// Package timelines keeps the local server apart from foreign timelines. A timeline is foreign if the WAL archive has
// it under a higher number than the cluster's, for example because a restored copy was promoted and has archived.
//
// PostgreSQL finds timelines by trying the names of their history files in ascending order, first with restore_command
// and then in pg_wal, until one is missing (findNewestTimeLine in timeline.c). A standby follows the last one that
// exists, and a promotion takes the missing number. Therefore:
//
//  1. A Keeper fetches the history files of foreign timelines ahead of time, and learns those that other agents have
//     found (keeper.go, probe.go).
//  2. A standby must not find the first of them, neither in the archive nor in pg_wal (Keeper.Filter, Keeper.Discard).
//  3. A promotion must find all of them in pg_wal, without being able to follow one (Keeper.Reserve).
//  4. The new primary must have the true files, because a WAL receiver requests the history file of every number up to
//     the primary's, and may archive it (Keeper.Complete).
package timelines
