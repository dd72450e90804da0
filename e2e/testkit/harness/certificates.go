package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
)

// Credentials are a certificate, its key and its CA, in PEM format.
type Credentials struct{ CA, Certificate, Key []byte }

// Issue creates a key for the leaf, and signs it with a new CA that outlasts it.
func Issue(leaf *x509.Certificate) (Credentials, error) {
	caKey, caErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	key, keyErr := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err := errors.Join(caErr, keyErr); err != nil {
		return Credentials{}, err
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter.AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	caDER, caErr := x509.CreateCertificate(rand.Reader, ca, ca, caKey.Public(), caKey)
	leafDER, leafErr := x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), caKey)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	credentials := Credentials{encode("CERTIFICATE", caDER), encode("CERTIFICATE", leafDER), encode("PRIVATE KEY", keyDER)}
	return credentials, errors.Join(caErr, leafErr, keyErr)
}

// Write writes the three files to a directory.
func (c Credentials) Write(directory, caFile, certificateFile, keyFile string) error {
	write := func(name string, content []byte) error {
		return os.WriteFile(filepath.Join(directory, name), content, 0o600)
	}
	return errors.Join(write(caFile, c.CA), write(certificateFile, c.Certificate), write(keyFile, c.Key))
}
