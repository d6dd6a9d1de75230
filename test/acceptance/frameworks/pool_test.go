package frameworks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// runPool is the test application for pgxpool, which prepares every statement.
func runPool(ctx context.Context, to target, out io.Writer) error {
	pool, err := pgxpool.New(ctx, to.dsn()+fmt.Sprintf(" pool_max_conns=%d", workers+1))
	if err != nil {
		return err
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, "CREATE TABLE books (id int PRIMARY KEY, title text UNIQUE, stock int NOT NULL)"); err != nil {
		return err
	}
	n, err := pool.CopyFrom(ctx, pgx.Identifier{"books"}, []string{"id", "title", "stock"}, pgx.CopyFromSlice(500, func(i int) ([]any, error) {
		return []any{i, fmt.Sprint("book ", i), i}, nil
	}))
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "copied:", n)
	err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "UPDATE books SET stock = $2 WHERE id = $1", 1, 7); err != nil {
			return err
		}
		duplicate := pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "INSERT INTO books VALUES ($1, $2, $3)", 500, "book 2", 0)
			return err
		})
		fmt.Fprintf(out, "duplicate in a savepoint: %v\n", duplicate)
		return nil
	})
	if err != nil {
		return err
	}
	var batch pgx.Batch
	for i := range 50 {
		batch.Queue("UPDATE books SET stock = stock + $2 WHERE id = $1", i, i)
		batch.Queue("SELECT title, stock FROM books WHERE id = $1", i).QueryRow(func(row pgx.Row) error {
			var title string
			var stock int
			err := row.Scan(&title, &stock)
			fmt.Fprintln(out, "in a batch:", title, stock)
			return err
		})
	}
	if err := pool.SendBatch(ctx, &batch).Close(); err != nil {
		return err
	}

	// Alter the table while all workers are using the pool.
	err = whileChanged(ctx, func(n int) error { return poolWork(ctx, pool, n) }, func(ctx context.Context) error {
		_, err := pool.Exec(ctx, "ALTER TABLE books ADD COLUMN pages int DEFAULT 100, ALTER COLUMN stock TYPE bigint")
		return err
	})
	if err != nil {
		return err
	}
	if err := everyConnection(ctx, pool, out); err != nil {
		return err
	}
	_, err = pool.Exec(ctx, "DROP TABLE books")
	return err
}

func poolWork(ctx context.Context, pool *pgxpool.Pool, n int) error {
	err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		for _, id := range []int{10 + n, 10} {
			if _, err := tx.Exec(ctx, "UPDATE books SET stock = stock + 1 WHERE id = $1", id); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	var title string
	if err := pool.QueryRow(ctx, "SELECT title FROM books WHERE id = $1", 10+n).Scan(&title); err != nil {
		return err
	}
	if want := fmt.Sprint("book ", 10+n); title != want {
		return fmt.Errorf("book %d is %q, want %q", 10+n, title, want)
	}
	return nil
}

// everyConnection prepares SELECT * on several connections, alters the table, and runs the statement again.
// PostgreSQL rejects the cached plan once on each connection.
func everyConnection(ctx context.Context, pool *pgxpool.Pool, out io.Writer) error {
	ask := func(conn *pgxpool.Conn) (string, error) {
		rows, err := conn.Query(ctx, "SELECT * FROM books WHERE id BETWEEN $1 AND $2 ORDER BY id", 10, 14)
		if err != nil {
			return "", err
		}
		all, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (string, error) {
			values, err := row.Values()
			return fmt.Sprint(values), err
		})
		return strings.Join(all, " "), err
	}
	var conns []*pgxpool.Conn
	defer func() {
		for _, conn := range conns {
			conn.Release()
		}
	}()
	for range workers {
		conn, err := pool.Acquire(ctx)
		if err != nil {
			return err
		}
		conns = append(conns, conn)
		answer, err := ask(conn)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, "before:", answer)
	}
	if _, err := pool.Exec(ctx, "ALTER TABLE books DROP COLUMN pages, ADD COLUMN note text DEFAULT 'none'"); err != nil {
		return err
	}
	for _, conn := range conns {
		for range 2 {
			answer, err := ask(conn)
			fmt.Fprintln(out, "behind:", answer, err)
			if errors.Is(err, context.Canceled) {
				return err
			}
		}
	}
	return nil
}
