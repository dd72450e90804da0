package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"net/url"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

// The mesh looks for the first three in the state directory.
const (
	caFile          = "identity/identity-ca.pem"
	certificateFile = "identity/tls.crt"
	keyFile         = "identity/tls.key"
	secretFile      = "secret"
)

// All sidecars, clients and servers of a case use the same credentials.
type credentials struct {
	files map[string][]byte
	tls   *tls.Config
}

func newCredentials() (credentials, error) {
	issued, err := harness.Issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: "app"}, NotBefore: longAgo, NotAfter: time.Now().AddDate(100, 0, 0),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.ParseIP(loopbackIP), net.ParseIP(podIP), net.ParseIP(remoteIP)},
		URIs:        []*url.URL{{Scheme: "spiffe", Host: "cluster.local", Path: "/ns/shop/sa/app"}},
	})
	if err != nil {
		return credentials{}, err
	}
	pair, err := tls.X509KeyPair(issued.Certificate, issued.Key)
	files := map[string][]byte{
		caFile:          issued.CA,
		certificateFile: issued.Certificate,
		keyFile:         issued.Key,
		secretFile:      []byte(rand.Text()),
	}
	config := &tls.Config{
		Certificates:     []tls.Certificate{pair},
		RootCAs:          x509.NewCertPool(),
		CurvePreferences: []tls.CurveID{tls.X25519},
	}
	config.RootCAs.AppendCertsFromPEM(files[caFile])
	return credentials{files, config}, err
}
