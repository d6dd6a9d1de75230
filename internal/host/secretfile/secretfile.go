// Package secretfile reads secrets from files, and rejects files that other users of the host could read.
package secretfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
)

// maxSecret is the maximum size of a secret file, in bytes.
const maxSecret = 64 << 10

// Read opens a secret file with Open and returns its secret.
func Read(path string) (string, error) {
	f, err := Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return Parse(f, path)
}

// Parse reads a one-line secret from r and removes trailing line breaks. path is used only in error messages.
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

// ReadKeys is like Read, but accepts a second secret on a second line. Files have two secrets during a
// rotation.
func ReadKeys(path string) ([]string, error) {
	f, err := Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ParseKeys(f, path)
}

// ParseKeys reads one or two secrets from r, one per line.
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

// Open opens a secret file. It must be a regular file that only its owner can access, except that a file
// owned by root may be readable by its group. PostgreSQL has the same rule for private keys (manual, "Secure
// TCP/IP Connections with SSL").
func Open(path string) (*os.File, error) {
	// O_NONBLOCK prevents the call from waiting for a writer if the file is a pipe.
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
		return errors.New("has an owner that cannot be determined")
	}
	if st.Uid == 0 && mode.Perm()&0o037 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0640 or less", mode.Perm())
	}
	if st.Uid != 0 && mode.Perm()&0o077 != 0 {
		return fmt.Errorf("has mode %04o; it must be 0600 or less, or 0640 and owned by root", mode.Perm())
	}
	return nil
}
