//! Enums whose variants are listed and named, as the values of a metric's label are.

/// Declares a `Copy` and `Eq` enum with `ALL`, its variants in the order of their discriminants, and `name`. A
/// variant's name is its identifier, unless it is declared as `Variant = "name"`.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$of_enum:meta])*
        $vis:vis enum $Enum:ident { $($(#[$of_variant:meta])* $Variant:ident $(= $name:literal)?,)+ }
    ) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        $(#[$of_enum])*
        $vis enum $Enum {
            $($(#[$of_variant])* $Variant,)+
        }

        impl $Enum {
            $vis const ALL: [Self; [$($Enum::$Variant),+].len()] = [$(Self::$Variant),+];

            $vis const fn name(self) -> &'static str {
                match self {
                    $(Self::$Variant => $crate::named_enum!(@name $Variant $($name)?),)+
                }
            }
        }
    };
    (@name $Variant:ident) => { stringify!($Variant) };
    (@name $Variant:ident $name:literal) => { $name };
}

#[cfg(test)]
mod tests {
    named_enum! {
        enum Cause {
            Idle,
            QueueFull = "queue-full",
        }
    }

    #[test]
    fn variants_are_listed_in_order_with_their_names() {
        assert_eq!(Cause::ALL.map(|cause| (cause as usize, cause.name())), [(0, "Idle"), (1, "queue-full")]);
    }
}
