// This program runs the requests of pools_test.go with pgx.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

const insert = "INSERT INTO requests (id) VALUES ($1)"

func request(pool *pgxpool.Pool, id int, style string) (step string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pool.Acquire(ctx)
	if err != nil {
		return "acquire", err
	}
	defer conn.Release()
	if strings.Contains(style, "set") {
		if _, err := conn.Exec(ctx, fmt.Sprint("SET app.request = ", id)); err != nil {
			return "set", err
		}
	}
	if !strings.Contains(style, "transaction") {
		_, err = conn.Exec(ctx, insert, id)
		return "write", err
	}
	return "write", pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, insert, id)
		return err
	})
}

func main() {
	ctx := context.Background()
	// SNIPPET
	if err != nil {
		panic(err)
	}
	var requests sync.WaitGroup
	defer requests.Wait()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		word, style, _ := strings.Cut(lines.Text(), " ")
		id, _ := strconv.Atoi(word)
		requests.Go(func() {
			step, err := request(pool, id, style)
			if e, ok := errors.AsType[*pgconn.PgError](err); ok {
				fmt.Printf("%d %s %s %q\n", id, step, e.Code, err)
			} else if err != nil {
				fmt.Printf("%d %s - %q\n", id, step, err)
			} else {
				fmt.Println(id, "done")
			}
		})
	}
}
