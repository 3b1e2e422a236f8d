//! The attribute `#[muster_lab::test]`. It expands to ordinary tests, so Cargo and nextest both run them.

use proc_macro::TokenStream;
use quote::quote;
use syn::{Ident, ItemFn, LitInt, meta::ParseNestedMeta, parse_macro_input};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tier {
    Gate,
    Full,
}

#[derive(Default)]
struct Arguments {
    /// One test for each tier and engine.
    variants: Vec<(Tier, Option<Ident>)>,
    alone: bool,
    failover: bool,
    lease: Option<LitInt>,
    minutes: Option<LitInt>,
}

impl Arguments {
    fn parse(&mut self, meta: &ParseNestedMeta<'_>) -> syn::Result<()> {
        match meta.path.require_ident()?.to_string().as_str() {
            "gate" => self.parse_engines(Tier::Gate, meta)?,
            "full" => self.parse_engines(Tier::Full, meta)?,
            "alone" => self.alone = true,
            "failover" => (self.failover, self.alone) = (true, true),
            "lease" => self.lease = Some(meta.value()?.parse()?),
            "minutes" => self.minutes = Some(meta.value()?.parse()?),
            _ => return Err(meta.error("expected gate, full, alone, failover, lease or minutes")),
        }
        if self.failover && self.lease.is_some() {
            return Err(meta.error("a test of failover has the default lease"));
        }
        Ok(())
    }

    fn parse_engines(&mut self, tier: Tier, meta: &ParseNestedMeta<'_>) -> syn::Result<()> {
        if !meta.input.peek(syn::token::Paren) {
            self.variants.push((tier, None));
            return Ok(());
        }
        meta.parse_nested_meta(|meta| {
            let engine = meta.path.require_ident()?;
            if engine != "embedded" && engine != "docker" {
                return Err(meta.error("expected embedded or docker"));
            }
            self.variants.push((tier, Some(engine.clone())));
            Ok(())
        })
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
    if arguments.variants.is_empty() {
        return quote!(compile_error!("name the test's tier: gate or full");).into();
    }

    let name = &function.sig.ident;
    let has_runtime = function
        .attrs
        .iter()
        .any(|attribute| attribute.path().segments[0].ident == "tokio");
    let runtime = (function.sig.asyncness.is_some() && !has_runtime)
        .then(|| quote!(#[tokio::main(flavor = "current_thread")]));
    let alone = arguments.alone;
    let timers = match &arguments.lease {
        Some(seconds) => quote!(Timers::Relaxed { lease_seconds: #seconds }),
        None if arguments.failover => quote!(Timers::Production),
        None => quote!(Timers::RELAXED),
    };
    let minutes = (arguments.minutes).map_or(quote!(TestSpec::MINUTES), |minutes| quote!(#minutes));
    let tests = arguments.variants.iter().map(|(tier, engine)| {
        // `.config/nextest.toml` finds the tests that run alone by this suffix.
        let variant = match (engine, alone) {
            (Some(engine), true) => format!("{engine}_alone"),
            (Some(engine), false) => engine.to_string(),
            (None, true) => "sandbox_alone".to_owned(),
            (None, false) => "sandbox".to_owned(),
        };
        let ident = Ident::new(&variant, name.span());
        let engine = match engine {
            Some(engine) if engine == "docker" => quote!(Some(ContainerEngine::Docker)),
            Some(_) => quote!(Some(ContainerEngine::Embedded)),
            None => quote!(None),
        };
        let ignore =
            (*tier == Tier::Full).then(|| quote!(#[ignore = "in the full tier: tests/full"]));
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
