package member

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// unreadResponse is the response to a client that reads nothing until read is closed.
type unreadResponse struct {
	http.ResponseWriter
	read <-chan struct{}
}

func (r unreadResponse) Write(b []byte) (int, error) { <-r.read; return len(b), nil }

// TestStatusRequestsAreBounded checks that few responses are computed at once, and that a slow reader holds no slot.
func TestStatusRequestsAreBounded(t *testing.T) {
	for path, limit := range map[string]int32{"/metrics": maxScrapes, "/readyz": maxReadinessChecks} {
		synctest.Test(t, func(t *testing.T) {
			var begun atomic.Int32
			finish, registry := make(chan struct{}), prometheus.NewRegistry()
			registry.MustRegister(newReloadSuccess())
			compute := func() { begun.Add(1); <-finish }
			metrics := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { compute(); return registry.Gather() })
			s := newStatusServer("", metrics, func(string) ([]string, error) { compute(); return nil, nil }, func(*http.ServeMux) {}, nil)
			for range 3 * limit {
				go s.http.Handler.ServeHTTP(unreadResponse{httptest.NewRecorder(), t.Context().Done()}, httptest.NewRequest(http.MethodGet, path, nil))
			}
			if synctest.Wait(); begun.Load() != limit {
				t.Errorf("%s: %d responses are computed at once, want %d", path, begun.Load(), limit)
			}
			close(finish)
			if synctest.Wait(); begun.Load() != 3*limit {
				t.Errorf("%s: %d responses were computed for slow readers, want %d", path, begun.Load(), 3*limit)
			}
		})
	}
}
