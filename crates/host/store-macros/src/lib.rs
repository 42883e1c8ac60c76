//! The attribute that declares an operation of the `store` crate.
//!
//! It never looks into a method's body, and uses no parser, so it adds little to the build time.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Runs an `async fn` of `Store` under the backend's timeout and the middleware. The method then
/// returns a `StoreFuture`, which borrows `self` and the other arguments.
///
/// The first argument is the operation's label in metrics. An `OperationKind` may follow, and then
/// a name to use instead of the method's: `#[operation("lookup", Read, name = "read_policy")]`.
#[proc_macro_attribute]
pub fn operation(arguments: TokenStream, method: TokenStream) -> TokenStream {
    expand(&arguments.to_string(), method).unwrap_or_else(|| {
        code(r#"compile_error!("expected `async fn name(&self, ..) -> StoreResult<T>`");"#)
    })
}

fn expand(arguments: &str, method: TokenStream) -> Option<TokenStream> {
    use TokenTree::{Group as Nested, Ident};

    let mut tokens = method.into_iter();
    let is_async = |token: &TokenTree| matches!(token, Ident(word) if word.to_string() == "async");
    let mut output: TokenStream = tokens
        .by_ref()
        .take_while(|token| !is_async(token))
        .collect();
    let rest: Vec<_> = tokens.collect();
    let [keyword, name, Nested(parameters), _, _, result @ .., body] = &rest[..] else {
        return None;
    };

    let mut arguments = arguments.split(',').map(str::trim);
    let group = arguments.next()?;
    let mut label = format!("\"{name}\"");
    let mut kind = String::new();
    for argument in arguments {
        match argument.split_once('=') {
            Some((_, name)) => label = name.to_owned(),
            None => kind = format!(".with_kind(crate::OperationKind::{argument})"),
        }
    }
    let mut call = code(&format!(
        "crate::Operation::new({label}, {group}){kind}, async move"
    ));
    call.extend([body.clone()]);
    let mut run = code("self.run");
    run.extend([Group::new(Delimiter::Parenthesis, call)]);

    output.extend([keyword.clone(), name.clone()]);
    output.extend(code("<'a>"));
    output.extend([with_lifetime(parameters)]);
    output.extend(code("-> futures::future::BoxFuture<'a,"));
    output.extend(result.iter().cloned());
    output.extend(code(">"));
    let mut block = Group::new(Delimiter::Brace, run);
    block.set_span(body.span());
    output.extend([block]);
    Some(output)
}

/// Gives the lifetime `'a` to each reference that names none.
fn with_lifetime(group: &Group) -> Group {
    let is =
        |token: &TokenTree, symbol| matches!(token, TokenTree::Punct(punct) if *punct == symbol);
    let mut output = TokenStream::new();
    let mut tokens = group.stream().into_iter().peekable();
    while let Some(token) = tokens.next() {
        let is_elided = is(&token, '&') && !tokens.peek().is_some_and(|next| is(next, '\''));
        match token {
            TokenTree::Group(inner) => output.extend([with_lifetime(&inner)]),
            token => output.extend([token]),
        }
        if is_elided {
            output.extend(code("'a"));
        }
    }
    Group::new(group.delimiter(), output)
}

fn code(text: &str) -> TokenStream {
    text.parse().unwrap_or_default()
}
