// Package secretfile reads files that hold one secret, and refuses those that others on
// the host could read.
package secretfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
)

// maxSecret bounds a secret, in bytes.
const maxSecret = 64 << 10

// Read returns the secret in a file that Open accepts.
func Read(path string) (string, error) {
	f, err := Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return Parse(f, path)
}

// Parse returns the secret in r, which has one line. The end of the line, and empty ones behind it, are not part of
// it. path is for errors.
func Parse(r io.Reader, path string) (string, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxSecret+1))
	if err != nil {
		return "", fmt.Errorf("read secret file: %w", err)
	}
	if len(data) > maxSecret {
		return "", fmt.Errorf("secret file %s is longer than %d bytes", path, maxSecret)
	}
	secret := strings.TrimRight(string(data), "\r\n")
	if secret == "" {
		return "", fmt.Errorf("secret file %s is empty", path)
	}
	if strings.ContainsAny(secret, "\r\n") {
		return "", fmt.Errorf("secret file %s has more than one line", path)
	}
	return secret, nil
}

// ReadKeys returns the secrets in a file that Open accepts: one, or on a second line another one while it is being
// replaced.
func ReadKeys(path string) ([]string, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseKeys(f, path)
}

// ParseKeys returns the one or two secrets in r.
func ParseKeys(r io.Reader, path string) ([]string, error) {
	data, err := io.ReadAll(io.LimitReader(r, maxSecret+1))
	if err != nil {
		return nil, fmt.Errorf("read secret file: %w", err)
	}
	if len(data) > maxSecret {
		return nil, fmt.Errorf("secret file %s is longer than %d bytes", path, maxSecret)
	}
	first, second, two := strings.Cut(strings.TrimSuffix(string(data), "\n"), "\n")
	secret, err := Parse(strings.NewReader(first), path)
	if err != nil || !two {
		return []string{secret}, err
	}
	other, err := Parse(strings.NewReader(second), path)
	if err != nil {
		return nil, fmt.Errorf("second line: %w", err)
	}
	return []string{secret, other}, nil
}

// Open opens a regular file that only its owner can read. A file of root's may
// be readable by its group too, but nobody else may write it: PostgreSQL's rule for
// private keys (manual, "Secure TCP/IP Connections with SSL").
func Open(path string) (*os.File, error) {
	// O_NONBLOCK: opening a pipe must not wait for its other end.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open secret file: %w", err)
	}
	info, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("open secret file: %w", err)
	}
	if err := checkMode(info); err != nil {
		f.Close()
		return nil, fmt.Errorf("secret file %s %w", path, err)
	}
	return f, nil
}

func checkMode(info os.FileInfo) error {
	mode := info.Mode()
	if !mode.IsRegular() {
		return fmt.Errorf("is not a regular file (%v)", mode)
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return errors.New("has no owner that the system would tell")
	}
	if st.Uid == 0 && mode.Perm()&0o037 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0640 or less", mode.Perm())
	}
	if st.Uid != 0 && mode.Perm()&0o077 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0600 or less, or 0640 and owned by root", mode.Perm())
	}
	return nil
}
