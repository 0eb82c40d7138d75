package console

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

// These checks and response headers keep clients without a login, and other web sites in the viewer's browser, from
// using the console.

// contentSecurityPolicy lets the page load nothing but its own files, and makes the browser refuse any string as
// markup.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; " +
	"frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
}

// checkLogin admits a request that has the password. Without a password, it admits a request for one of the hosts,
// which has passed the program's own login. A loopback address proves nothing, so it is neither such a host nor a
// login.
func checkLogin(w http.ResponseWriter, r *http.Request, cfg *Config) error {
	host := hostOf(r.Host)
	local := loopback.IsHost(host)
	listed := slices.ContainsFunc(cfg.Hosts, func(h string) bool { return strings.EqualFold(h, host) })

	switch {
	case len(cfg.Hosts) > 0 && !listed && !local:
		return statusError(http.StatusForbidden, "this console does not serve the host %q: add the name to Config.Hosts", host)
	case cfg.Password != "":
		return checkPassword(w, r, cfg.Password)
	case listed && !local:
		return nil
	}
	return statusError(http.StatusForbidden, `this console has no login for the host %q. Add this line to its console.Config, and set the variable:

	Password: os.Getenv("CONSOLE_PASSWORD"),

If the program has wrapped the console in a login of its own, list the site's name in Config.Hosts instead. Localhost does not count there.`, host)
}

// checkPassword uses HTTP Basic, which a browser keeps for one port. It would send a cookie to all ports of the
// machine, and so to the servers of other users.
func checkPassword(w http.ResponseWriter, r *http.Request, password string) error {
	_, given, hasLogin := r.BasicAuth()
	got, want := sha256.Sum256([]byte(given)), sha256.Sum256([]byte(password)) // so that the time does not reveal the length
	if subtle.ConstantTimeCompare(got[:], want[:]) == 1 {
		return nil
	}
	// Only the page asks for a login. An open tab keeps repeating its other requests, and each would open a dialog.
	if hasLogin && isBelowPage(r.URL.Path) {
		return statusError(http.StatusForbidden, "The console's password has changed. Open its new address, or load this page again.")
	}
	w.Header().Set("WWW-Authenticate", `Basic realm="vivarium console", charset="UTF-8"`)
	return statusError(http.StatusUnauthorized, "log in with the console's password, and any user name")
}

func isBelowPage(urlPath string) bool {
	dir, name := path.Split(urlPath)
	return name != "" && (path.Base(dir) == "api" || path.Base(dir) == "assets")
}

func hostOf(address string) string { return (&url.URL{Host: address}).Hostname() }

// checkSameOrigin refuses cross-origin requests. It refuses reads too, because they cost work, and because their
// duration reveals what a search has found.
func checkSameOrigin(r *http.Request) error {
	asChange := *r
	asChange.Method = http.MethodPost // Check lets every GET pass
	if err := new(http.CrossOriginProtection).Check(&asChange); err != nil {
		return statusError(http.StatusForbidden, "%v", err)
	}
	return nil
}

func checkMethod(w http.ResponseWriter, r *http.Request, methods ...string) error {
	if slices.Contains(methods, r.Method) {
		return nil
	}
	w.Header().Set("Allow", strings.Join(methods, ", "))
	return statusError(http.StatusMethodNotAllowed, "this address takes %s, not %s", methods[0], r.Method)
}
