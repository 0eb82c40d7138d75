package sasl

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
)

// OAUTHBEARER needs two things from an identity provider: tokens for the client, and public keys for the broker. This
// file fetches both, over HTTP or from a file.

const (
	loadBytesMax = 1 << 20
	loadTimeout  = 5 * time.Second
)

// parseURL parses the URL of a key set or a token endpoint. The URL may hold a secret, so the error does not quote it.
func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(strings.TrimSpace(text))
	isWeb := func() bool { return (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" }
	if err != nil || (u.Scheme != "file" && !isWeb()) {
		return nil, errors.New("the URL is not https://HOST/…, http://HOST/… or file:PATH")
	}
	if u.Scheme == "file" {
		if rest := strings.TrimPrefix(u.Path, "/"); filepath.VolumeName(rest) != "" { // file:///C:/keys on Windows
			u.Path = rest
		}
		u.Path = abspath.Of(cmp.Or(u.Path, u.Opaque)) // package url puts a relative path, as in file:keys, into Opaque
	}
	return u, nil
}

// IsHTTPS reports whether text is a valid https URL.
func IsHTTPS(text string) bool {
	u, err := parseURL(text)
	return err == nil && u.Scheme == "https"
}

// load gets a URL, or posts form to it if form is not nil, and returns the body. It does not follow redirects, because
// only the configured host is trusted. secure configures https; nil trusts the operating system's certificate
// authorities.
func load(ctx context.Context, u *url.URL, secure *tls.Config, form url.Values) ([]byte, error) {
	if u.Scheme == "file" {
		return tlskeys.ReadFile(u.Path)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}

	req.Close = true // an idle connection's goroutines would outlive the broker
	req.Header.Set("Accept", "application/json")
	if form != nil {
		req.Method = http.MethodPost
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}

	client := http.Client{Timeout: loadTimeout, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	if secure != nil {
		secure = secure.Clone()
		secure.GetConfigForClient = nil // it needs a connection, and there is none yet
		// Take the current content of the certificate files, which may have been renewed.
		if secure, err = tlsrenew.Dialing(secure, nil, ""); err != nil {
			return nil, err
		}
		client.Transport = &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: secure, DisableKeepAlives: true, ForceAttemptHTTP2: true}
	}

	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text := fmt.Sprintf("%s has responded with status %d", u.Redacted(), resp.StatusCode)
		if form != nil && (resp.StatusCode == http.StatusBadRequest || resp.StatusCode == http.StatusUnauthorized) {
			return nil, failed(text) // the token endpoint refuses the credentials: SASL_AUTHENTICATION_FAILED
		}
		return nil, errors.New(text)
	}

	data, err := io.ReadAll(io.LimitReader(resp.Body, loadBytesMax+1))
	if len(data) > loadBytesMax {
		return nil, fmt.Errorf("%s has responded with more than %d bytes", u.Redacted(), loadBytesMax)
	}
	return data, err
}
