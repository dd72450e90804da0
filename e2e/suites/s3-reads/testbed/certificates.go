package testbed

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"time"

	"sidecar.io/e2e/testkit/harness"
)

// writeCertificates writes a CA, and the certificate that the group's sidecars share.
func (f *Fleet) writeCertificates() error {
	credentials, err := harness.Issue(&x509.Certificate{
		Subject: pkix.Name{CommonName: "member"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	})
	return errors.Join(err, f.WriteFile("ca.crt", credentials.CA),
		f.WriteFile("tls.crt", credentials.Certificate), f.WriteFile("tls.key", credentials.Key))
}
