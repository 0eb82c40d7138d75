package console

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

// The console has no login. These checks and response headers keep other machines, and other web sites in the viewer's
// browser, from using it.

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

// checkHost refuses requests from other machines, unless they name one of the hosts. It checks the Host header too,
// since any site can point its own name at 127.0.0.1. A proxy on this machine counts as another machine.
func checkHost(r *http.Request, hosts []string) error {
	host := hostOf(r.Host)
	if slices.ContainsFunc(hosts, func(h string) bool { return strings.EqualFold(h, host) }) {
		return nil
	}
	if !loopback.IsHost(host) {
		return statusError(http.StatusForbidden, "this console does not serve the host %q: open it as localhost, or add the name to Config.Hosts", host)
	}
	if loopback.IsProxied(r.Header) || !loopback.IsPeer(r.RemoteAddr) {
		return statusError(http.StatusForbidden, "this console serves other machines and proxies only under the names in Config.Hosts")
	}
	return nil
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
