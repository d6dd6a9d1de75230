package patroni

import (
	"context"
	"net/http"
	"testing"

	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/test/patroni/internal/lab"
)

// TestStandbyCluster demotes a running cluster, lets it follow h3 onto a new timeline, and promotes it again.
func TestStandbyCluster(t *testing.T) {
	pgtest.Long(t)
	s := start(t, lab.Options{Patroni: newestPatroni(t)})
	h1, h3 := s.Members[0], s.Members[2]
	s.must(h3.Patroni.Kill())
	sections := []string{s.Failover(h1), "hold: {timeout: 2s}"}
	early := s.pgproxy("early", sections...)
	s.wantNoLoss(s.writer(early), h1)
	s.await(early, "nodes", "h2", "!h3")

	_, err := h1.Call(s.ctx, http.MethodPatch, "/config", `{"standby_cluster": {"host": "`+h3.IP+`", "port": 5432}}`)
	s.must(err)
	s.await(early, "status", "standby cluster")
	outside, err := s.Connect(s.ctx, h3.Address(), "postgres")
	s.must(err)
	defer outside.Close(s.ctx)
	for _, sql := range []string{"SELECT pg_promote()", "INSERT INTO rows VALUES ('outside', 1)"} {
		_, err = outside.Exec(s.ctx, sql)
		s.must(err)
	}
	for _, p := range []*lab.Proxy{early, s.pgproxy("late", sections...)} {
		s.await(p, "nodes -o json", `"timeline": 2`, `!"timeline": 1`)
		s.await(p, "status", "standby cluster", "!NO PRIMARY", "!WRITES FAIL", "!problem")
		await.Until(s.t, p.Name+" reads the new row", func(ctx context.Context) error {
			conn, err := s.Connect(ctx, p.Address(), "app")
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			return conn.QueryRow(ctx, "SELECT id FROM rows WHERE writer = 'outside'").Scan(new(int))
		})
	}

	_, err = h1.Call(s.ctx, http.MethodPatch, "/config", `{"standby_cluster": null}`)
	s.must(err)
	leader := s.leader(s.Members[:2]...)
	s.wantNoLoss(s.writer(early), leader)
	s.await(early, "status", "primary "+leader.Name, "!standby cluster")
}
