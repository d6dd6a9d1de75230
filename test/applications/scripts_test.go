package applications

import (
	"context"
	"fmt"
	"net/url"
	"path/filepath"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
	"github.com/pgproxy/pgproxy/internal/testing/rig"
)

var mediaWiki = application{
	name: "mediawiki",
	install: func(s *site) []string {
		const home = "/usr/share/mediawiki"
		// The installer refuses to run if the configuration file exists.
		s.env = append(s.env, "MW_CONFIG_FILE="+filepath.Join(s.dir, "LocalSettings.php"))
		s.run("php", home+"/maintenance/install.php", "--dbtype=postgres", "--dbserver="+s.cluster.VIP, fmt.Sprint("--dbport=", rig.ProxyPort),
			"--dbname=mediawiki", "--dbuser="+pgserver.AppUser, "--dbpass="+s.cluster.Password(pgserver.AppUser),
			"--confpath="+s.dir, "--server=http://"+siteAddress, "--scriptpath=", "--pass="+password, "Wiki", "admin")
		s.env = append(s.env, "MW_CONFIG_FILE="+filepath.Join(s.dir, "settings.php"), fmt.Sprint("PHP_CLI_SERVER_WORKERS=", users))
		return []string{"php", "-q", "-S", siteAddress, "-t", home}
	},
	logIn: func(ctx context.Context, u *user) error {
		const form = "/index.php?title=Special:UserLogin"
		_, err := u.submit(ctx, form, form, url.Values{"wpName": {"admin"}, "wpPassword": {password}})
		return err
	},
	write: func(ctx context.Context, u *user, text string) (string, error) {
		title := fmt.Sprint("Notes_", u.number)
		page := "/index.php?title=" + title
		return u.submit(ctx, page+"&action=edit", page+"&action=submit", url.Values{
			"title": {title}, "wpTextbox1": {text + " about the [[Main Page]]. [[Category:Notes]]"}, "wpSave": {"Save"},
		})
	},
	pages: []string{
		"/index.php?title=Main_Page", "/index.php?title=Special:RecentChanges", "/index.php?title=Main_Page&action=history",
		"/index.php?title=Special:AllPages", "/index.php?title=Special:Search&search=note&fulltext=1",
		"/index.php?title=Special:ListUsers", "/index.php?title=Special:Contributions/Admin",
	},
}

var redmine = application{
	name: "redmine",
	install: func(s *site) []string {
		// Debian's Redmine finds an instance's files relative to /usr/share/redmine/instances.
		s.env = append(s.env, "REDMINE_INSTANCE=../../../.."+s.dir, "BUNDLE_GEMFILE="+filepath.Join(s.dir, "Gemfile"))
		s.run("ruby", "install.rb")
		return []string{"ruby", "serve.rb", sitePort}
	},
	logIn: func(ctx context.Context, u *user) error {
		_, err := u.submit(ctx, "/login", "/login", url.Values{"username": {"admin"}, "password": {password}})
		return err
	},
	write: func(ctx context.Context, u *user, text string) (string, error) {
		return u.submit(ctx, "/projects/shop/issues/new", "/projects/shop/issues", url.Values{"issue[subject]": {text}})
	},
	pages: []string{"/projects", "/projects/shop", "/projects/shop/issues", "/issues/1", "/activity", "/search?q=note", "/my/page"},
}

var django = application{
	name: "django",
	install: func(s *site) []string {
		s.env = append(s.env, "DJANGO_SETTINGS_MODULE=settings")
		s.run("python3", "install.py")
		return []string{"python3", "-m", "django", "runserver", "--noreload", siteAddress}
	},
	logIn: func(ctx context.Context, u *user) error {
		const form = "/login/?next=/"
		_, err := u.submit(ctx, form, form, url.Values{"username": {"admin"}, "password": {password}})
		return err
	},
	write: func(ctx context.Context, u *user, text string) (string, error) {
		const form = "/library/book/add/"
		return u.submit(ctx, form, form, url.Values{"title": {text}, "author": {"1"}, "_continue": {"1"}})
	},
	pages: []string{"/", "/library/book/", "/library/book/1/change/", "/library/book/?q=note", "/library/author/", "/library/book/1/history/", "/auth/user/"},
}
