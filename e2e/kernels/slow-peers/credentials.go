package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"net/url"
	"time"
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
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return credentials{}, err
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, NotBefore: longAgo, NotAfter: time.Now().AddDate(100, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		Subject: pkix.Name{CommonName: "app"}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses: []net.IP{net.ParseIP(loopbackIP), net.ParseIP(podIP), net.ParseIP(remoteIP)},
		URIs:        []*url.URL{{Scheme: "spiffe", Host: "cluster.local", Path: "/ns/shop/sa/app"}},
	}
	caDER, caErr := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	leafDER, leafErr := x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	files := map[string][]byte{
		caFile:          pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: caDER}),
		certificateFile: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leafDER}),
		keyFile:         pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
		secretFile:      []byte(rand.Text()),
	}
	config := &tls.Config{
		Certificates:     []tls.Certificate{{Certificate: [][]byte{leafDER}, PrivateKey: key}},
		RootCAs:          x509.NewCertPool(),
		CurvePreferences: []tls.CurveID{tls.X25519},
	}
	config.RootCAs.AppendCertsFromPEM(files[caFile])
	return credentials{files, config}, errors.Join(caErr, leafErr, keyErr)
}
