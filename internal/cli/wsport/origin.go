package wsport

import (
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

var defaultPorts = map[string]string{"http": ":80", "https": ":443"}

// ParseOrigin returns a site in the form of a browser's header Origin.
func ParseOrigin(text string) (string, error) {
	origin := strings.ToLower(strings.TrimSuffix(text, "/"))
	u, err := url.Parse(origin)
	isSite := err == nil && u.Hostname() != "" && origin == u.Scheme+"://"+u.Host
	if !isSite || strings.ContainsAny(origin, "*,") {
		return "", errors.New("want one site without a path or a wildcard, such as https://shop.example")
	}
	return strings.TrimSuffix(origin, defaultPorts[u.Scheme]), nil
}

// IsLocalOrigin reports whether an origin is that of a page on localhost or a loopback address.
func IsLocalOrigin(origin string) bool {
	u, err := url.Parse(origin)
	return err == nil && loopback.IsHost(u.Hostname())
}

// allowsOrigin reports whether a request comes from a program, a local page, or a page of a listed site.
func allowsOrigin(r *http.Request, listed []string) bool {
	header := r.Header.Get("Origin")
	if header == "" {
		return true
	}
	origin, err := ParseOrigin(header)
	if err != nil {
		return false
	}
	if IsLocalOrigin(origin) || slices.Contains(listed, origin) {
		return true
	}

	// Some client libraries send the server's own address as the origin. So does a page in a DNS rebinding attack, but
	// that attack works neither with TLS nor with an IP address as the host.
	_, site, _ := strings.Cut(header, "://")
	hostIsIP := net.ParseIP((&url.URL{Host: r.Host}).Hostname()) != nil
	return strings.EqualFold(site, r.Host) && (r.TLS != nil || hostIsIP)
}
