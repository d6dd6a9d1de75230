package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/cluster"
)

// This file recognizes a copy that the backup tool has not finished. PostgreSQL recovers without noticing that the
// files of a table are missing or short.

// barmanRecord is the file that Barman writes after the base backup, and before the WAL and the recovery settings.
const barmanRecord = ".barman-recover.info"

var barmanStart = regexp.MustCompile(`(?m)^begin_xlog=(\S+)`)

// hasBarmanRecord reports whether barmanRecord exists, and names no other backup. A server keeps that file, so its later
// backups contain it.
func hasBarmanRecord(s *host.Server) bool {
	named := barmanStart.FindStringSubmatch(s.Owner.ReadText(s.DataFile(barmanRecord)))
	if named == nil {
		return hostfs.Exists(s.DataFile(barmanRecord))
	}
	recorded, err := cluster.ParseLSN(named[1])
	start, _ := cluster.ParseLSN(backupStart(s))
	return err == nil && recorded == start
}

// backupStart returns the WAL position in backup_label, or "".
func backupStart(s *host.Server) string {
	start, _, _ := strings.Cut(host.LabeledValue(s.Owner.ReadText(s.DataFile("backup_label")), "START WAL LOCATION"), " ")
	return start
}

// pgBackRestMarker returns a file that exists only until pgBackRest has finished a restore, or "".
func pgBackRestMarker(dataDirectory string) string {
	for _, name := range []string{"backup.manifest", "global/pg_control.pgbackrest.tmp"} {
		if hostfs.Exists(filepath.Join(dataDirectory, name)) {
			return name
		}
	}
	return ""
}

// checkFinished returns an error if the files of the backup tool show that the copy is incomplete. It applies only
// before the first start, which changes those files.
func (r *Command) checkFinished(ctx context.Context) error {
	s := r.server
	label, byBarman := host.LabeledValue(s.Owner.ReadText(s.DataFile("backup_label")), "LABEL"), hasBarmanRecord(s.Server)
	switch marker := pgBackRestMarker(s.DataDirectory); {
	case marker != "":
		return fmt.Errorf("pgBackRest has left %s", s.DataFile(marker))
	case strings.HasPrefix(label, "Barman backup ") && !byBarman:
		return fmt.Errorf("%s is missing or from another backup; after barman-cloud-restore, which does not write it, make it an empty file", s.DataFile(barmanRecord))
	case byBarman && hostfs.Exists(s.DataFile("barman_wal")) && !s.Recovers():
		return errors.New("recovery.signal is missing, which Barman writes last")
	}
	checkpoint, err := cluster.ParseLSN(s.ControlField(ctx, host.ControlCheckpoint))
	if err != nil {
		return fmt.Errorf("read the control file: %w", err)
	}
	for _, path := range s.Owner.Glob(s.DataDirectory, "backup_manifest*") { // Barman appends the backup's ID.
		m, err := hostfs.CallAs(s.Owner, readManifest, path)
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		if m.covers(checkpoint) {
			return s.Owner.As(func() error { return m.checkFiles(s.DataDirectory) })
		}
	}
	if label == "pg_basebackup base backup" && !byBarman {
		r.Printf("warning: the copy has no backup_manifest, so pgproxy cannot tell whether it is complete\n")
	}
	return nil
}

// A manifest lists the files of a base backup (PostgreSQL manual, "Backup Manifest Format").
type manifest struct {
	Files []struct {
		Path string
		Size int64
	}
	WAL []struct {
		Start string `json:"Start-LSN"`
		End   string `json:"End-LSN"`
	} `json:"WAL-Ranges"`
}

func readManifest(path string) (m manifest, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	return m, err
}

// covers reports whether a checkpoint belongs to the manifest's backup. A server keeps the manifest of the backup that it
// was made from, so a later backup can contain that one too.
func (m manifest) covers(checkpoint cluster.LSN) bool {
	for _, wal := range m.WAL {
		start, startErr := cluster.ParseLSN(wal.Start)
		end, endErr := cluster.ParseLSN(wal.End)
		if startErr == nil && endErr == nil && start <= checkpoint && checkpoint < end {
			return true
		}
	}
	return false
}

// dataPath matches the files that neither a backup tool nor an operator may omit or edit.
var dataPath = regexp.MustCompile(`^(backup_label$|(base|global|pg_(tblspc|xact|multixact|twophase|commit_ts))/)`)

// checkFiles returns an error if a file of the manifest is missing or has another size.
func (m manifest) checkFiles(dataDirectory string) error {
	// After a backup in tar format, the first start creates the links to the tablespaces.
	var links []string
	mapping, _ := os.ReadFile(filepath.Join(dataDirectory, "tablespace_map")) // Other backups have no such file.
	for line := range strings.Lines(string(mapping)) {
		oid, dir, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		links = append(links, "pg_tblspc/"+oid+"/", dir+"/")
	}
	locate := strings.NewReplacer(links...).Replace
	for _, f := range m.Files {
		if !dataPath.MatchString(f.Path) {
			continue
		}
		path := hostfs.AbsoluteFrom(dataDirectory, locate(f.Path))
		if info, err := os.Stat(path); err != nil {
			return fmt.Errorf("find a file of the backup's manifest: %w", err)
		} else if info.Size() != f.Size {
			return fmt.Errorf("%s has %d bytes, but %d in the backup's manifest", path, info.Size(), f.Size)
		}
	}
	return nil
}
