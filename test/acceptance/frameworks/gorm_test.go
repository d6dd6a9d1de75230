package frameworks

import (
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/gorm/logger"

	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
)

type author struct {
	ID    uint
	Name  string `gorm:"uniqueIndex;not null"`
	Books []book
}

type book struct {
	ID       uint
	Title    string `gorm:"uniqueIndex;not null"`
	Stock    int    `gorm:"type:int;not null;default:0"`
	AuthorID *uint
}

// pagedBook is the book model after the migration.
type pagedBook struct {
	book
	Stock int `gorm:"type:bigint;not null;default:0"`
	Pages int `gorm:"default:100"`
}

func (pagedBook) TableName() string { return "books" }

func (to target) dsn() string {
	return fmt.Sprintf("host=127.0.0.1 port=%d dbname=%s user=%s password=%s sslmode=disable",
		to.port, pgtest.AppDatabase, to.role, pgtest.Password(to.role))
}

// workers is the number of goroutines that use an application's pool concurrently.
const workers = 4

// runGORM is the test application for GORM.
func runGORM(ctx context.Context, to target, out io.Writer) (err error) {
	db, err := gorm.Open(postgres.Open(to.dsn()), &gorm.Config{PrepareStmt: true, Logger: logger.Discard})
	if err != nil {
		return err
	}
	pool, err := db.DB()
	if err != nil {
		return err
	}
	pool.SetMaxOpenConns(workers + 1)
	pool.SetMaxIdleConns(workers + 1)
	defer func() { err = errors.Join(err, pool.Close()) }()
	db = db.WithContext(ctx)
	if err := db.AutoMigrate(&author{}, &book{}); err != nil {
		return err
	}
	ann := author{Name: "Ann"}
	for i := range 500 {
		ann.Books = append(ann.Books, book{Title: fmt.Sprint("book ", i), Stock: i})
	}
	if err := db.Session(&gorm.Session{CreateBatchSize: 100}).Create(&ann).Error; err != nil {
		return err
	}
	err = db.Transaction(func(tx *gorm.DB) error {
		var first book
		if err := tx.Clauses(clause.Locking{Strength: "UPDATE"}).First(&first).Error; err != nil {
			return err
		}
		duplicate := tx.Transaction(func(tx *gorm.DB) error { return tx.Create(&book{Title: "book 2"}).Error })
		fmt.Fprintf(out, "duplicate in a savepoint: %v\n", duplicate)
		return tx.Model(&first).Update("stock", 7).Error
	})
	if err != nil {
		return err
	}
	var loaded author
	err = db.Preload("Books", "stock < ?", 10).First(&loaded, "name = ?", "Ann").Error
	fmt.Fprintln(out, "preloaded:", loaded.Name, len(loaded.Books), err)
	upsert := book{Title: "book 3", Stock: 1}
	err = db.Clauses(clause.OnConflict{Columns: []clause.Column{{Name: "title"}}, DoUpdates: clause.AssignmentColumns([]string{"stock"})}).
		Create(&upsert).Error
	fmt.Fprintln(out, "upsert:", upsert.ID, err)

	// Alter the table while all workers are using the pool.
	err = whileChanged(ctx, func(n int) error { return gormWork(db, n) },
		func(context.Context) error { return db.AutoMigrate(&pagedBook{}) })
	if err != nil {
		return err
	}
	var books []pagedBook
	err = db.Order("id").Find(&books, "id BETWEEN ? AND ?", 10, 14).Error
	for _, b := range books {
		fmt.Fprintln(out, "after all:", b.ID, b.Title, b.Stock, b.Pages)
	}
	return errors.Join(err, db.Migrator().DropTable(&book{}, &author{}))
}

func gormWork(db *gorm.DB, n int) error {
	err := db.Transaction(func(tx *gorm.DB) error {
		for _, id := range []int{10 + n, 10} {
			if err := tx.Model(&book{}).Where("id = ?", id).Update("stock", gorm.Expr("stock + 1")).Error; err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	var b book
	if err := db.Select("id", "title").First(&b, 10+n).Error; err != nil {
		return err
	}
	if want := fmt.Sprint("book ", 9+n); b.Title != want {
		return fmt.Errorf("book %d is %q, want %q", 10+n, b.Title, want)
	}
	return nil
}

// whileChanged calls work 25 times in each worker. It calls change as soon as every worker has finished its
// first call.
func whileChanged(ctx context.Context, work func(n int) error, change func(context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	begun := make(chan struct{}, workers)
	for n := range workers {
		g.Go(func() error {
			for i := range 25 {
				if err := work(n + 1); err != nil {
					return fmt.Errorf("worker %d, round %d: %w", n+1, i, err)
				}
				if i == 0 {
					begun <- struct{}{}
				}
			}
			return nil
		})
	}
	g.Go(func() error {
		for range workers {
			select {
			case <-begun:
			case <-ctx.Done():
				return nil
			}
		}
		return change(ctx)
	})
	return g.Wait()
}
