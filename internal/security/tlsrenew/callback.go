package tlsrenew

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"reflect"
)

// A server of another library, such as net/http, can get renewed certificates only through the GetConfigForClient that
// Load installs. The caller may have cloned and edited the configuration since, and the callback must not undo those
// edits. So it finds the copy that the handshake uses, and renews that.
//
// An origin stands for one call of Load, and o.loaded is the configuration which that call has filled. Load "marks" it
// by storing the origin in NameToCertificate, so that clones can be recognized (config.go).

// hasLoadedCallback reports whether c's GetConfigForClient is one that Load has set, and not a function of the caller.
func hasLoadedCallback(c *tls.Config) bool {
	var anyOrigin *origin // only names the method, which is not called
	return sameMethod(c.GetConfigForClient, anyOrigin.configForClient)
}

// configForClient is GetConfigForClient of a loaded configuration and of its copies. Its result replaces the whole
// configuration of a handshake, so it has to start from the copy that is in use.
func (o *origin) configForClient(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	inUse, readable := handshakeConfig(hello)
	switch {
	case !readable:
		return nil, nil // the handshake keeps its configuration; our own listeners renew that through Serving
	case inUse == nil: // no handshake: the program calls this function with a hello of its own
		return o.withCurrentFiles(o.loaded), nil
	case originOf(inUse) == o: // o.loaded, or a clone of it
		return o.withCurrentFiles(inUse), nil
	case hasLoadedCallback(inUse): // a copy that lacks the mark
		return o.mergeUnmarked(inUse), nil
	}
	return o.withCurrentFiles(o.loaded), nil // inUse is unrelated, and its own callback has delegated to this one
}

// mergeUnmarked serves a configuration that has o's callback without o's mark: the caller has built it field by field,
// or has called BuildNameToCertificate on a copy. The result has the settings of c, the loaded configuration's where c
// has none, and the checks of both.
func (o *origin) mergeUnmarked(c *tls.Config) *tls.Config {
	c = o.withCurrentFiles(c)
	loaded := o.withCurrentFiles(o.loaded)
	//lint:ignore SA1019 see originKey
	builtByField := c.NameToCertificate == nil        // BuildNameToCertificate would have left a map
	if builtByField && len(loaded.Certificates) > 0 { // such a caller expects the callback to supply the certificates
		c.Certificates = loaded.Certificates
	}
	o.mark(c)

	if c.GetCertificate == nil {
		c.GetCertificate = loaded.GetCertificate
	}
	if c.CipherSuites == nil {
		c.CipherSuites = loaded.CipherSuites
	}
	if c.CurvePreferences == nil {
		c.CurvePreferences = loaded.CurvePreferences
	}
	if c.NextProtos == nil {
		c.NextProtos = loaded.NextProtos
	}

	c.RootCAs = cmp.Or(c.RootCAs, loaded.RootCAs)
	c.ClientCAs = cmp.Or(c.ClientCAs, loaded.ClientCAs)
	c.MinVersion = max(c.MinVersion, loaded.MinVersion)
	c.MaxVersion = cmp.Or(c.MaxVersion, loaded.MaxVersion)
	c.ClientAuth = max(c.ClientAuth, loaded.ClientAuth)
	c.SessionTicketsDisabled = c.SessionTicketsDisabled || loaded.SessionTicketsDisabled
	addVerifiers(c, loaded)
	return c
}

// addVerifiers makes c run the verification callbacks of loaded after its own.
func addVerifiers(c, loaded *tls.Config) {
	if own, base := c.VerifyConnection, loaded.VerifyConnection; own == nil {
		c.VerifyConnection = base
	} else if base != nil {
		c.VerifyConnection = func(state tls.ConnectionState) error { return cmp.Or(own(state), base(state)) }
	}

	if own, base := c.VerifyPeerCertificate, loaded.VerifyPeerCertificate; own == nil {
		c.VerifyPeerCertificate = base
	} else if base != nil {
		c.VerifyPeerCertificate = func(raw [][]byte, chains [][]*x509.Certificate) error {
			return cmp.Or(own(raw, chains), base(raw, chains))
		}
	}
}

// handshakeConfig returns the configuration of the handshake that hello belongs to; nil if it belongs to none.
//
// crypto/tls has no accessor for that configuration, so the field is read by reflection. A server of another library,
// such as net/http, needs this to get both a clone's settings and renewed files. If Go removes the field, readable is
// false: such a server then keeps its settings but loses renewal, and TestOtherServersKeepSettingsAndRenew fails.
func handshakeConfig(hello *tls.ClientHelloInfo) (c *tls.Config, readable bool) {
	if hello == nil {
		return nil, true
	}
	if d, ok := hello.Conn.(configConn); ok { // this package has made the hello, and passes the configuration in it
		return d.config, true
	}
	field := reflect.ValueOf(hello).Elem().FieldByName("config")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*tls.Config]() {
		return nil, false
	}
	return (*tls.Config)(field.UnsafePointer()), true
}

// sameMethod reports whether two method values are of one method, whatever their receivers.
func sameMethod[F any](a, b F) bool {
	return reflect.ValueOf(a).Pointer() == reflect.ValueOf(b).Pointer()
}
