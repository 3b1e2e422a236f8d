//! The attribute `#[muster_lab::test]`. It expands to ordinary tests, so Cargo and nextest both run them.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Ident, ItemFn, LitInt, meta::ParseNestedMeta, parse_macro_input};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tier {
    Gate,
    Full,
    Release,
}

#[derive(Default)]
struct Arguments {
    /// One test for each tier and engine.
    variants: Vec<(Tier, Option<Ident>)>,
    alone: bool,
    failover: bool,
    paired: bool,
    lease: Option<LitInt>,
    minutes: Option<LitInt>,
}

impl Arguments {
    fn parse(&mut self, meta: &ParseNestedMeta<'_>) -> syn::Result<()> {
        match meta.path.require_ident()?.to_string().as_str() {
            "gate" => self.parse_engines(Tier::Gate, meta)?,
            "full" => self.parse_engines(Tier::Full, meta)?,
            "release" => self.parse_engines(Tier::Release, meta)?,
            "alone" => self.alone = true,
            "failover" => self.failover = true,
            "paired" => self.paired = true,
            "lease" => self.lease = Some(meta.value()?.parse()?),
            "minutes" => self.minutes = Some(meta.value()?.parse()?),
            _ => {
                return Err(meta.error(
                    "expected gate, full, release, alone, failover, paired, lease or minutes",
                ));
            }
        }
        if self.failover && self.lease.is_some() {
            return Err(meta.error("a test of failover has the default lease"));
        }
        Ok(())
    }

    fn parse_engines(&mut self, tier: Tier, meta: &ParseNestedMeta<'_>) -> syn::Result<()> {
        if !meta.input.peek(syn::token::Paren) {
            return self.add_variant(tier, None, meta);
        }
        meta.parse_nested_meta(|meta| {
            let engine = meta.path.require_ident()?;
            if engine != "embedded" && engine != "docker" {
                return Err(meta.error("expected embedded or docker"));
            }
            self.add_variant(tier, Some(engine.clone()), &meta)
        })
    }

    fn add_variant(
        &mut self,
        tier: Tier,
        engine: Option<Ident>,
        meta: &ParseNestedMeta<'_>,
    ) -> syn::Result<()> {
        if self.variants.iter().any(|(_, other)| *other == engine) {
            return Err(meta.error("name only the first tier in which an engine runs"));
        }
        self.variants.push((tier, engine));
        Ok(())
    }

    fn validate(&self) -> Result<(), &'static str> {
        if self.variants.iter().all(|(tier, _)| *tier == Tier::Release) {
            return Err("name the test's tier: gate or full; release is only for a second engine");
        }
        if self.paired && (self.alone || !self.failover) {
            return Err("paired needs failover, and excludes alone");
        }
        Ok(())
    }

    /// Returns the last part of a test's name. `tests/full` and `.config/nextest.toml` select tests by it.
    fn variant_name(&self, tier: Tier, engine: Option<&Ident>) -> String {
        let mut name = engine.map_or_else(|| "sandbox".to_owned(), Ident::to_string);
        if self.paired {
            name.push_str("_paired");
        } else if self.alone || self.failover {
            name.push_str("_alone");
        }
        if tier == Tier::Release {
            name.push_str("_release");
        }
        name
    }
}

/// Runs a test in a sandbox, such as `#[muster_lab::test(gate(embedded), full(docker))]`.
/// `docs/development/testing.md` has the arguments.
#[proc_macro_attribute]
pub fn test(attribute: TokenStream, item: TokenStream) -> TokenStream {
    let mut arguments = Arguments::default();
    let parser = syn::meta::parser(|meta| arguments.parse(&meta));
    parse_macro_input!(attribute with parser);
    let function = parse_macro_input!(item as ItemFn);
    if let Err(message) = arguments.validate() {
        return quote!(compile_error!(#message);).into();
    }

    let name = &function.sig.ident;
    let has_runtime = function
        .attrs
        .iter()
        .any(|attribute| attribute.path().segments[0].ident == "tokio");
    let runtime = (function.sig.asyncness.is_some() && !has_runtime)
        .then(|| quote!(#[tokio::main(flavor = "current_thread")]));
    // Only nextest forms pairs. Under Cargo, a paired test runs alone.
    let alone = arguments.alone || arguments.failover;
    let timers = match &arguments.lease {
        Some(seconds) => quote!(Timers::Relaxed { lease_seconds: #seconds }),
        None if arguments.failover => quote!(Timers::Production),
        None => quote!(Timers::RELAXED),
    };
    let minutes = arguments
        .minutes
        .as_ref()
        .map_or(quote!(TestSpec::MINUTES), |minutes| quote!(#minutes));
    let tests = arguments.variants.iter().map(|(tier, engine)| {
        let variant = arguments.variant_name(*tier, engine.as_ref());
        let ident = Ident::new(&variant, name.span());
        let engine = match engine {
            Some(engine) if engine == "docker" => quote!(Some(ContainerEngine::Docker)),
            Some(_) => quote!(Some(ContainerEngine::Embedded)),
            None => quote!(None),
        };
        let ignore = match tier {
            Tier::Gate => quote!(),
            Tier::Full => quote!(#[ignore = "in the full tier: tests/full"]),
            Tier::Release => quote!(#[ignore = "in the release tier: tests/full --before-release"]),
        };
        quote! {
            #[test]
            #ignore
            fn #ident() {
                use ::muster_lab::sandbox::*;
                run(&TestSpec {
                    path: concat!(module_path!(), "::", #variant),
                    engine: #engine,
                    timers: #timers,
                    alone: #alone,
                    minutes: #minutes,
                    body: super::#name,
                });
            }
        }
    });
    quote!(#runtime #function mod #name { #(#tests)* }).into()
}
