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
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// A Destination names the directories that Unpack creates.
type Destination struct {
	Data string
	// Outside has the directory for each tablespace outside Data, and may have one for the WAL. The keys are the paths of
	// the symbolic links within Data, such as pg_wal.
	Outside map[string]string
}

// Unpack builds a data directory of the new version from a bundle and the table files of this host's stopped standby, and
// returns the checkpoint at which its replay begins. systemID is the committed identifier. The result is durable, and has no
// configuration files. Unpack changes nothing in the old data directory, but Disable must precede the result's first start.
// After an error, the caller removes the destination.
func (h *Host) Unpack(ctx context.Context, bundle io.Reader, systemID uint64, to Destination) (checkpoint string, err error) {
	var b bundleHeader
	stream, err := readHeader(bundle, &b)
	switch {
	case err != nil:
		return "", fmt.Errorf("read the primary's bundle: %w", err)
	case b.Failed != "":
		return "", fmt.Errorf("the primary could not pack its catalogs: %s", b.Failed)
	case b.New.SystemID != fmt.Sprint(systemID):
		return "", fmt.Errorf("the primary's bundle has the system identifier %s, but the cluster has %d", b.New.SystemID, systemID)
	}
	own, err := h.old().control(ctx)
	if err == nil {
		err = b.Old.checkStandby(own)
	}
	if err == nil {
		err = os.Mkdir(to.Data, 0o700)
	}
	if err != nil {
		return "", err
	}
	u := unpacker{Destination: to, old: h.Old.Data}
	if err := u.archive(ctx, stream); err != nil {
		return "", fmt.Errorf("unpack the primary's bundle: %w", err)
	}
	for link := range to.Outside {
		if target(filepath.Join(to.Data, link)) == "" {
			return "", fmt.Errorf("the primary's bundle lacks %s", link)
		}
	}
	for _, dir := range append(slices.Collect(maps.Values(to.Outside)), to.Data) {
		err = errors.Join(err, syncFileSystem(dir))
	}
	return b.New.Checkpoint, err
}

// readHeader decodes the header of a bundle, and returns the archive.
func readHeader(bundle io.Reader, b *bundleHeader) (io.Reader, error) {
	plain, err := gzip.NewReader(bundle)
	if err != nil {
		return nil, err
	}
	stream := bufio.NewReader(plain)
	line, err := stream.ReadBytes('\n')
	if err != nil {
		return nil, err
	}
	return stream, json.Unmarshal(line, b)
}

// An unpacker extracts the archive of a bundle.
type unpacker struct {
	Destination
	old string // the old data directory
	// files has the names of each relation's files in the directory listed, by file number.
	files  map[string][]string
	listed string
}

func (u *unpacker) archive(ctx context.Context, stream io.Reader) error {
	for r := tar.NewReader(stream); ctx.Err() == nil; {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, stream) // gzip checks the checksum and the length at the end.
			return err
		}
		if err == nil {
			err = u.entry(header, r)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (u *unpacker) entry(header *tar.Header, content io.Reader) error {
	// The service's umask would take the group's access away, so each mode is set explicitly.
	path, mode, outside := filepath.Join(u.Data, header.Name), fs.FileMode(header.Mode).Perm(), u.Outside[header.Name]
	switch kind := header.Typeflag; {
	case !filepath.IsLocal(header.Name) || path == u.Data || kind == tar.TypeLink && !filepath.IsLocal(header.Linkname):
		return fmt.Errorf("%s is outside the data directory", header.Name)
	case outside != "":
		return errors.Join(os.Mkdir(outside, mode), os.Chmod(outside, mode), os.Symlink(outside, path))
	case kind == tar.TypeSymlink && header.Name != "pg_wal":
		return fmt.Errorf("the tablespace %s has been dropped since the upgrade", filepath.Base(header.Name))
	case kind == tar.TypeSymlink, kind == tar.TypeDir:
		return errors.Join(os.Mkdir(path, mode), os.Chmod(path, mode))
	case kind == tar.TypeLink:
		return u.relation(filepath.Join(u.old, header.Linkname), filepath.Dir(path))
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Chmod(mode), f.Close())
}

// relation links all files of the relation whose first segment is old into a directory. The standby's own files count,
// because its forks and empty segments may differ from the primary's.
func (u *unpacker) relation(old, to string) error {
	from, number := filepath.Split(old)
	if from != u.listed {
		list, err := os.ReadDir(from)
		if err != nil {
			return err
		}
		u.files, u.listed = make(map[string][]string), from
		for _, e := range list {
			if m := relationFile.FindStringSubmatch(e.Name()); m != nil {
				u.files[m[1]] = append(u.files[m[1]], e.Name())
			}
		}
	}
	if !slices.Contains(u.files[number], number) {
		return fmt.Errorf("the standby lacks %s", old)
	}
	for _, name := range u.files[number] {
		if err := os.Link(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

// syncFileSystem makes everything durable on the file system of dir. That is much faster than a sync of each new file.
func syncFileSystem(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd())))
}
