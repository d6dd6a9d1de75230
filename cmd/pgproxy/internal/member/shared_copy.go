package member

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// Each member keeps a copy of the shared configuration, in the syntax of pgproxy config apply. It applies that copy
// before it has reached the leader, and after the cluster state was reset. A reset removes data_dir, so the member
// writes the copy both there and next to it.

// copyHeader is the first line of a copy. It has the revision and the result of copyOwner.
const copyHeader = "# Revision %d of the shared configuration of the cluster %s (to change it, use pgproxy config)\n"

// copyOwner identifies a cluster by its secret, which unlike its state survives a reset.
func copyOwner(secret string) string {
	h := hmac.New(sha256.New, []byte(secret))
	h.Write([]byte("pgproxy shared configuration"))
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// copyOwners returns the owners of the copies that a member with these secrets accepts. It writes the first.
func copyOwners(secrets []string) (owners []string) {
	if len(secrets) == 0 { // no watchdog section
		secrets = []string{""}
	}
	for _, secret := range secrets {
		owners = append(owners, copyOwner(secret))
	}
	return owners
}

// readSharedCopy returns the newest copy, or nil if there is none. It returns an error if one exists, but none is both
// readable and from this cluster.
func readSharedCopy(c *configs.Config) (newest *cluster.Shared, err error) {
	var secrets []string
	if c.Watchdog != nil {
		secrets, _ = readMemberKeys(c.Watchdog.SecretFile) // readSecrets reports an error
	} else if unix.Access(c.DataDir, unix.X_OK) == unix.EACCES { // the directory is that of another pgproxy
		return nil, nil
	}
	inside, outside := configs.SharedCopies(c.DataDir)
	for _, path := range []string{inside, outside} {
		switch doc, readErr := readSharedFile(path, copyOwners(secrets)); {
		case readErr != nil:
			err = readErr
		case doc != nil && (newest == nil || doc.Revision > newest.Revision):
			newest = doc
		}
	}
	if newest != nil || err == nil {
		return newest, nil
	}
	return nil, fmt.Errorf("read the copy of the shared configuration: %w", err)
}

// SharedValues returns the values in this host's copy of the shared configuration, or nil if there is none.
func SharedValues(c *configs.Config) (map[string]string, error) {
	doc, err := readSharedCopy(c)
	if doc == nil || err != nil {
		return nil, err
	}
	return doc.Values, nil
}

// readSharedFile returns nil if the file does not exist.
func readSharedFile(path string, owners []string) (*cluster.Shared, error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil, nil
	}
	data, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	doc, owner := new(cluster.Shared), ""
	if _, err := fmt.Fscanf(strings.NewReader(string(data)), copyHeader, &doc.Revision, &owner); err != nil || doc.Revision == 0 {
		return nil, fmt.Errorf("%s: the first line has no revision", path)
	}
	if !slices.Contains(owners, owner) {
		return nil, fmt.Errorf("%s was written with another cluster secret; delete it, or pass it to pgproxy config apply if it belongs to this cluster", path)
	}
	doc.Values, err = configs.SharedValues(path, string(data))
	return doc, err
}

// writeSharedCopy writes both copies. It succeeds without the outer one if its directory cannot be created, which
// copyWarning tells the operator.
func writeSharedCopy(dataDir, owner string, doc *cluster.Shared) error {
	text := fmt.Appendf(nil, copyHeader+"%s", doc.Revision, owner, configs.SharedText(doc.Values))
	inside, outside := configs.SharedCopies(dataDir)
	err := atomicfile.Write(inside, text, 0o600)
	if makeSharedDirectory(dataDir) == nil {
		err = errors.Join(err, atomicfile.Write(outside, text, 0o600))
	}
	return err
}

func makeSharedDirectory(dataDir string) error {
	_, outside := configs.SharedCopies(dataDir)
	if err := os.MkdirAll(filepath.Dir(outside), 0o700); err != nil {
		return err
	}
	return unix.Access(filepath.Dir(outside), unix.W_OK)
}

// copyWarning returns a warning if the member would lose its copy together with data_dir, and otherwise "".
func copyWarning(dataDir string) string {
	if err := makeSharedDirectory(dataDir); err != nil {
		inside, _ := configs.SharedCopies(dataDir)
		return fmt.Sprintf("the only copy of the shared configuration is %s, so keep that file if you reset the cluster state: %v", inside, err)
	}
	return ""
}

// WithSharedCopy returns f with this host's copy of the shared configuration laid over it. It returns f itself if f
// has errors, or if there is no readable copy.
func (f *ConfigFile) WithSharedCopy() *ConfigFile {
	if len(f.Faults) > 0 {
		return f
	}
	doc, _ := readSharedCopy(f.Config) // the running member reports a damaged copy
	return f.withShared(doc)
}
