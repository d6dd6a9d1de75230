package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
)

// A pass records that a suite has passed. Each is a file in the user's cache, named after the suite and the digest of
// its inputs, so all clones share them and need no lock.
type pass struct {
	At        time.Time
	Wall, CPU time.Duration
	OneDraw   bool // The suite has run only one of the values that it draws from.
	Shortened bool // The suite has left out steps that repeat another suite.
}

// covers reports whether the pass has run at least as much as another one.
func (p *pass) covers(other pass) bool {
	return (other.OneDraw || !p.OneDraw) && (other.Shortened || !p.Shortened)
}

func (p *pass) String() string { return fmt.Sprintf("%s, CPU %s", brief(p.Wall), brief(p.CPU)) }

func passFile(name, digest string) (string, error) {
	cache, err := os.UserCacheDir()
	return filepath.Join(cache, "pgproxy", "suites", name+"-"+digest+".json"), err
}

// readPass returns nil if there is no readable record, so that the suite runs.
func readPass(name, digest string) *pass {
	file, err := passFile(name, digest)
	if err != nil {
		return nil
	}
	var p pass
	if text, err := os.ReadFile(file); err != nil || json.Unmarshal(text, &p) != nil {
		return nil
	}
	return &p
}

func writePass(name, digest string, p pass) error {
	file, err := passFile(name, digest)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return atomicfile.Write(file, text, 0o644)
}

func removePass(name, digest string) error {
	file, err := passFile(name, digest)
	if err == nil {
		err = os.Remove(file)
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}
