package pgupgrade

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// A bundle lets a standby keep its table files. It describes the new data directory as pg_upgrade has left it, before any
// server has written to those files (S14). It is a gzip stream of a bundleHeader in one line of JSON, followed by a tar archive:
//   - A hard link stands for a relation that pg_upgrade has linked, with all segments and forks. Its target is the path of
//     the first segment in the old data directory.
//   - A symbolic link stands for a directory outside the data directory. It has no target, because that differs between hosts.
//   - Of an unlogged relation, the archive has only the init fork, as a base backup does.

// Bundle is the path of the bundle within the new data directory. Base backups omit names with this prefix.
const Bundle = "pgsql_tmp.pgproxy/bundle"

// maxBundleSize limits the files in a bundle, because packing them prolongs the pause.
const maxBundleSize = 1 << 30

type bundleHeader struct {
	Failed string  `json:"failed,omitempty"` // the reason why no archive follows
	Old    control `json:"old"`              // before pg_upgrade, which writes checkpoints that no standby has
	New    control `json:"new"`
}

// relationFile matches a file of a relation. The submatches are the relation's file number and the fork.
var relationFile = regexp.MustCompile(`^(\d+)(_[a-z]+)?(?:\.\d+)?$`)

// emptied are the directories whose contents belong to the primary alone.
var emptied = []string{"pg_replslot", "pg_stat", "pg_stat_tmp", "pg_wal/archive_status", "pg_wal/summaries"}

// linkAndPack is like link, and also writes the bundle. That is optional, so it takes at most half of the time that ctx has
// left, and a failure only leaves its reason in the bundle.
func (h *Host) linkAndPack(ctx context.Context) error {
	var b bundleHeader
	var err error
	if b.Old, err = h.old().control(ctx); err == nil && b.Old.State != "shut down" {
		err = fmt.Errorf("the old primary has the state %q", b.Old.State)
	}
	if err := h.link(ctx, h.old(), h.converted(), nil); err != nil {
		return err
	}
	h.Progress("packing the new catalogs for the standby")
	limited, cancel := halfOf(ctx)
	defer cancel()
	if err == nil {
		b.New, err = h.converted().control(limited)
	}
	if err == nil {
		err = h.writeBundle(b, func(w io.Writer) error {
			p := &packer{Plan: h.Plan, archive: tar.NewWriter(w), firstWAL: b.New.WALFile}
			return errors.Join(p.directory(limited, "."), p.archive.Close())
		})
	}
	if err != nil {
		if limited.Err() != nil {
			err = errors.New("--max-pause has left too little time")
		}
		_ = h.writeBundle(bundleHeader{Failed: err.Error()}, func(io.Writer) error { return nil }) // The standby reports a missing bundle too.
	}
	return ctx.Err()
}

// writeBundle writes the bundle durably.
func (h *Host) writeBundle(b bundleHeader, archive func(io.Writer) error) error {
	path := filepath.Join(h.work(), Bundle)
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		return err
	}
	err := atomicfile.Replace(path, strings.NewReader(""), 0o600, func(f *os.File) error {
		buffer := bufio.NewWriterSize(f, 1<<20)
		w, _ := gzip.NewWriterLevel(buffer, gzip.BestSpeed) // The level is valid.
		return errors.Join(json.NewEncoder(w).Encode(b), archive(w), w.Close(), buffer.Flush())
	})
	return errors.Join(err, atomicfile.SyncDir(h.work()))
}

// A packer writes the archive of a bundle. Its methods take paths that are relative to the work directory.
type packer struct {
	*Plan
	archive  *tar.Writer
	firstWAL string
	size     int64 // bytes of the files so far
}

// directory adds the contents of a directory.
func (p *packer) directory(ctx context.Context, dir string) error {
	list, err := os.ReadDir(filepath.Join(p.work(), dir))
	if err != nil || slices.Contains(emptied, dir) {
		return err
	}
	unlogged, linked := make(map[string]bool), make(map[string]bool) // by file number
	for _, e := range list {
		if number, ok := strings.CutSuffix(e.Name(), "_init"); ok {
			unlogged[number] = true
		}
	}
	oldDir := p.oldDirectory(dir)
	for _, e := range list { // The list is sorted, so a relation's first segment precedes its other files.
		name, number, fork := filepath.Join(dir, e.Name()), "", ""
		if m := relationFile.FindStringSubmatch(e.Name()); m != nil && !e.IsDir() {
			number, fork = m[1], m[2]
		}
		if p.omits(dir, e.Name()) || linked[number] || unlogged[number] && fork != "_init" {
			continue
		}
		info, err := os.Stat(filepath.Join(p.work(), name))
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		header := &tar.Header{Name: name, Mode: int64(info.Mode().Perm()), Typeflag: tar.TypeDir}
		switch old := filepath.Join(oldDir, e.Name()); {
		case info.IsDir():
			if e.Type() == fs.ModeSymlink {
				header.Typeflag = tar.TypeSymlink
			}
			if err = p.archive.WriteHeader(header); err == nil {
				err = p.directory(ctx, name)
			}
		case number == e.Name() && sameFile(info, filepath.Join(p.Old.Data, old)):
			linked[number], header.Typeflag, header.Linkname = true, tar.TypeLink, old
			err = p.archive.WriteHeader(header)
		default:
			header.Typeflag, header.Size = tar.TypeReg, info.Size()
			err = p.file(ctx, header)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// omits reports whether the standby needs no copy of a name in a directory.
func (p *packer) omits(dir, name string) bool {
	switch {
	case dir == ".": // The other names are configuration files and logs.
		own := name == "PG_VERSION" || name == "base" || name == "global" || strings.HasPrefix(name, "pg_") && !strings.Contains(name, ".")
		return !own || name == "pg_log"
	case dir == "pg_wal":
		return name < p.firstWAL
	case filepath.Dir(dir) == "pg_tblspc":
		return !strings.HasPrefix(name, fmt.Sprintf("PG_%d_", p.To))
	}
	return strings.HasPrefix(name, "pgsql_tmp")
}

// oldDirectory returns the counterpart of a directory in the old data directory. pg_upgrade preserves the numbers of
// tablespaces, databases and relation files, but each version has its own subdirectory in a tablespace.
func (p *packer) oldDirectory(dir string) string {
	parts := strings.Split(dir, "/")
	if len(parts) == 4 && parts[0] == "pg_tblspc" {
		for _, old := range entries(filepath.Join(p.Old.Data, parts[0], parts[1]), fmt.Sprintf("PG_%d_", p.From)) {
			parts[2] = filepath.Base(old)
		}
	}
	return filepath.Join(parts...)
}

func (p *packer) file(ctx context.Context, header *tar.Header) error {
	if p.size += header.Size; p.size > maxBundleSize {
		return errors.New("they exceed 1 GB")
	}
	f, err := os.Open(filepath.Join(p.work(), header.Name))
	if err != nil {
		return err
	}
	defer f.Close()
	defer context.AfterFunc(ctx, func() { f.Close() })() // That ends the copy.
	if err = p.archive.WriteHeader(header); err == nil {
		_, err = io.Copy(p.archive, f)
	}
	return err
}

func sameFile(info fs.FileInfo, path string) bool {
	other, err := os.Stat(path)
	return err == nil && os.SameFile(info, other)
}
