package upstream

import "sync"

// maxExports limits the snapshots that are remembered for one transaction. The oldest is forgotten first.
const maxExports = 1024

// Snapshots records which server has each snapshot that an open transaction has exported. It is safe for concurrent use.
type Snapshots struct {
	mu struct {
		sync.Mutex
		byID map[string]string // names of the servers; nil while it is empty
	}
}

// Exports lists the snapshots of one transaction.
type Exports struct{ ids []string }

// Add records a snapshot of a transaction. It returns false, and records nothing, if another server has one with that ID.
func (s *Snapshots) Add(by *Exports, id, backend string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if known, ok := s.mu.byID[id]; ok {
		return known == backend
	}
	if len(by.ids) == maxExports {
		delete(s.mu.byID, by.ids[0])
		by.ids = by.ids[1:]
	}
	if s.mu.byID == nil {
		s.mu.byID = make(map[string]string)
	}
	s.mu.byID[id], by.ids = backend, append(by.ids, id)
	return true
}

// Server returns the server that has a snapshot, or "" if the snapshot is unknown.
func (s *Snapshots) Server(id string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.byID[id]
}

// Remove forgets the snapshots of a transaction.
func (s *Snapshots) Remove(by *Exports) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range by.ids {
		delete(s.mu.byID, id)
	}
	if by.ids = nil; len(s.mu.byID) == 0 {
		s.mu.byID = nil
	}
}
