package pgupgrade

import (
	"context"
	"path/filepath"
	"slices"
)

// These records in Directory exist while the upgraded primary has work left. pgproxy upgrade finish waits for them.
const (
	// OldWALRecord has the old version's archive_command, until that version's last WAL is archived.
	OldWALRecord = "old_archive_command"
	// ArchivingRecord has the new version's archive settings, until Plan.BeforeArchiving has succeeded.
	ArchivingRecord = "archiving.json"
)

// Pending reports whether one of the records exists in pgproxy's data_dir.
func Pending(dataDir, record string) bool { return exists(filepath.Join(Directory(dataDir), record)) }

// ConvertSettings returns the new version's values of the given settings.
func (p *Plan) ConvertSettings(old map[string]string) map[string]string {
	next := make(map[string]string, len(old))
	for name, value := range old {
		if set, ok := p.Set[name]; ok {
			next[name] = set
		} else if value, kept := p.CarryOver(name, value); kept {
			next[name] = value
		}
	}
	return next
}

// CarryOver returns the value that a line of the old version's files has after ConvertFiles. It returns false if the
// line is removed.
func (p *Plan) CarryOver(name, value string) (string, bool) {
	if _, replaced := p.Set[name]; replaced || slices.Contains(p.Unset, name) {
		return "", false
	}
	return p.Rewrite(value), true
}

// Abandon is like SetAside after the host has switched to the new version, whose server must be stopped. keepOld leaves
// the old data directory in place, which must then share no directory with the new one. It can be repeated.
func (h *Host) Abandon(ctx context.Context, id uint64, keepOld bool) error {
	if err := setAside(h.New.Data, h.New.Data, id); err != nil || keepOld {
		return err
	}
	return h.SetAside(ctx, id)
}

// Reversed returns the plan whose Rewrite undoes that of p.
func (p *Plan) Reversed() *Plan { return &Plan{From: p.To, To: p.From, Old: p.New, New: p.Old} }
